/* Preloaded into the program, this makes each lookup of a host name take $DNS_DELAY_MS.
 * A lookup fails if the file $DNS_TROUBLE exists at its start. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    int fails = access(getenv("DNS_TROUBLE"), F_OK) == 0;
    usleep(atoi(getenv("DNS_DELAY_MS")) * 1000);
    return fails ? EAI_AGAIN : real(host, service, hints, found);
}
