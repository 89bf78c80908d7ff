/* Preloaded into the program, this answers each lookup of a host name from the file $DNS_FOLDER/answer, which has a delay in ms,
 * and an address or "fail". Each lookup adds a byte to $DNS_FOLDER/lookups. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static FILE *open_file(const char *name, const char *mode) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("DNS_FOLDER"), name);
    return fopen(path, mode);
}

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    int delay_ms = 0;
    char address[64] = "fail";
    FILE *answer = open_file("answer", "r"), *lookups = open_file("lookups", "a");
    fscanf(answer, "%d %63s", &delay_ms, address);
    fputc('.', lookups);
    fclose(answer);
    fclose(lookups);
    usleep(delay_ms * 1000);
    return strcmp(address, "fail") == 0 ? EAI_AGAIN : real(address, service, hints, found);
}
