/* Makes any server load its modules as Valkey 8.1 and later do. */
#define _GNU_SOURCE
#include <dlfcn.h>

void *dlopen(const char *file, int flags) {
    void *(*real)(const char *, int) = dlsym(RTLD_NEXT, "dlopen");
    return real(file, flags | RTLD_DEEPBIND);
}
