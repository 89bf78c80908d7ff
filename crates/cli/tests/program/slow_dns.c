/* Preloaded into the program, this makes each lookup of a host name take 1.2 s. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <unistd.h>

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    usleep(1200 * 1000);
    return real(host, service, hints, found);
}
