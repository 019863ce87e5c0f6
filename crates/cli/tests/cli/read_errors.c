// Preloaded library that fails the reads of tables and blob files with EIO, as long as the file in
// FAIL_READS_IF exists. For Linux with glibc.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_table(int file) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/store-") &&
           strstr(path, "/tables/");
}

ssize_t pread64(int file, void *buffer, size_t count, off64_t offset) {
    if (access(getenv("FAIL_READS_IF"), F_OK) == 0 && is_table(file)) {
        // Reads of the page cache do not come here.
        posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED);
        errno = EIO;
        return -1;
    }
    return syscall(SYS_pread64, file, buffer, count, offset);
}
