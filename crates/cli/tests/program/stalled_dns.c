/* Preloaded into the program, this stalls its first lookup of a host name, as a lost packet does. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdatomic.h>
#include <unistd.h>

static atomic_int lookups;

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (atomic_fetch_add(&lookups, 1) == 0) {
        sleep(600);
    }
    return real(host, service, hints, found);
}
