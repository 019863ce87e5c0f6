// Preloaded library that spoils reads as long as the file in FAIL_READS_IF exists: those of the file
// whose path it has, or else of all tables and blob files of stores. The sector with the offset
// FAIL_READS_AT gives EIO, or zeros with FAIL_READS_WITH_ZEROS. For Linux with glibc.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#define SECTOR 4096

static int is_failing(int file) {
    char link[32], path[4096] = "", only[4096] = "";
    int control = open(getenv("FAIL_READS_IF"), O_RDONLY | O_CLOEXEC);
    if (control < 0) {
        return 0;
    }
    int is_one = read(control, only, sizeof only - 1) > 0;
    close(control);
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) <= 0) {
        return 0;
    }
    return is_one ? strcmp(path, only) == 0 : strstr(path, "/store-") && strstr(path, "/tables/");
}

ssize_t pread64(int file, void *buffer, size_t count, off64_t offset) {
    ssize_t done = syscall(SYS_pread64, file, buffer, count, offset);
    off64_t sector = atol(getenv("FAIL_READS_AT")) / SECTOR * SECTOR;
    off64_t start = offset > sector ? offset : sector;
    off64_t end = offset + done < sector + SECTOR ? offset + done : sector + SECTOR;
    if (done <= 0 || start >= end || !is_failing(file)) {
        return done;
    }
    // Reads of the page cache do not come here.
    posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED);
    if (getenv("FAIL_READS_WITH_ZEROS")) {
        memset((char *)buffer + (start - offset), 0, end - start);
        return done;
    }
    errno = EIO;
    return -1;
}
