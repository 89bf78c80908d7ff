// Preloaded into a server: each fdatasync creates the file "syncing" in its working directory, and lasts until that is deleted.
#include <fcntl.h>
#include <unistd.h>

int fdatasync(int file) {
    (void)file;
    close(creat("syncing", 0644));
    while (access("syncing", F_OK) == 0) {
        usleep(1000);
    }
    return 0;
}
