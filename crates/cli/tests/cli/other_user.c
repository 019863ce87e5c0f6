// Preloaded library that gives the data files of a backup to another user, as a test without root
// cannot. A process with OTHER_USER marks its files as executable, and no process without it can
// open those. For Linux with glibc.

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

int open64(const char *path, int flags, mode_t mode) {
    struct stat found;
    if (strstr(path, ".data")) {
        if (getenv("OTHER_USER")) {
            mode |= S_IXUSR;
        } else if (stat(path, &found) == 0 && (found.st_mode & S_IXUSR)) {
            errno = EACCES;
            return -1;
        }
    }
    return openat(AT_FDCWD, path, flags, mode);
}
