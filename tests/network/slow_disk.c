// Preloaded into a server: each sync takes 1.5 s while its working directory has a file named "slow".
// The tests' files are in memory, so there is nothing to sync.
#include <unistd.h>

int fsync(int file) {
    (void)file;
    if (access("slow", F_OK) == 0) {
        usleep(1500000);
    }
    return 0;
}

int fdatasync(int file) { return fsync(file); }
