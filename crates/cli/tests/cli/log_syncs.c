// Preloaded library that appends each successful mkdir, rename and sync to the file in SYNC_LOG, as
// a line with tabs. For Linux with glibc.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int logged(int result, const char *call, const char *path, const char *source) {
    if (result == 0) {
        int log = open(getenv("SYNC_LOG"), O_WRONLY | O_APPEND | O_CREAT, 0600);
        dprintf(log, "%s\t%s\t%s\n", call, path, source);
        close(log);
    }
    return result;
}

int fsync(int file) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    readlink(link, path, sizeof path - 1);
    return logged(syscall(SYS_fsync, file), "sync", path, "");
}

int fdatasync(int file) { return fsync(file); }

int mkdir(const char *path, mode_t mode) {
    return logged(mkdirat(AT_FDCWD, path, mode), "mkdir", path, "");
}

int rename(const char *from, const char *to) {
    return logged(renameat(AT_FDCWD, from, AT_FDCWD, to), "rename", to, from);
}
