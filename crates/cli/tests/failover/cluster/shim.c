// Preloaded library that shifts the wall clock of a process and hangs its syncs, as the file in
// KIVA_SHIM_CONTROL says. For 64-bit Linux with glibc.
//
// The servers read their clocks through the kernel's vDSO and not through libc, so libfaketime has
// no effect on them. They ask libc for the address of the vDSO, and get a copy in which the symbol
// of clock_gettime points here.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile struct control {
    int64_t clock_shift_s;
    int64_t syncs_hang;
} *control;

static char *vdso_copy;

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && control && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        time->tv_sec += control->clock_shift_s;
    }
    return result;
}

static int sync_file(long call, int file) {
    while (control->syncs_hang) {
        usleep(10000);
    }
    return syscall(call, file);
}

int fsync(int file) { return sync_file(SYS_fsync, file); }

int fdatasync(int file) { return sync_file(SYS_fdatasync, file); }

unsigned long getauxval(unsigned long type) {
    if (type == AT_SYSINFO_EHDR && vdso_copy) {
        return (unsigned long)vdso_copy;
    }
    unsigned long (*original)(unsigned long) = dlsym(RTLD_NEXT, "getauxval");
    return original(type);
}

// The copy is on the heap, below all libraries, because symbols are unsigned offsets from it.
static char *copy_vdso(const char *vdso) {
    const Elf64_Ehdr *header = (const Elf64_Ehdr *)vdso;
    size_t size = header->e_shoff + header->e_shnum * sizeof(Elf64_Shdr);
    char *copy = memcpy(valloc(size), vdso, size);
    // Symbols must lie within the loaded segment, so it is stretched over the libraries.
    Elf64_Phdr *segments = (Elf64_Phdr *)(copy + header->e_phoff);
    for (int i = 0; i < header->e_phnum; i++) {
        if (segments[i].p_type == PT_LOAD) {
            segments[i].p_memsz = (UINT64_C(1) << 56) - (uintptr_t)copy;
        }
    }
    const Elf64_Shdr *sections = (const Elf64_Shdr *)(copy + header->e_shoff);
    for (const Elf64_Shdr *table = sections; table < sections + header->e_shnum; table++) {
        if (table->sh_type != SHT_DYNSYM) {
            continue;
        }
        const char *names = copy + sections[table->sh_link].sh_offset;
        Elf64_Sym *symbols = (Elf64_Sym *)(copy + table->sh_offset);
        for (size_t i = 0; i < table->sh_size / sizeof(Elf64_Sym); i++) {
            int is_clock = strstr(names + symbols[i].st_name, "clock_gettime") != NULL;
            uintptr_t address = (uintptr_t)vdso + symbols[i].st_value;
            symbols[i].st_value = (is_clock ? (uintptr_t)clock_gettime : address) - (uintptr_t)copy;
        }
    }
    return copy;
}

__attribute__((constructor)) static void start(void) {
    int file = open(getenv("KIVA_SHIM_CONTROL"), O_RDONLY);
    void *mapped = mmap(NULL, sizeof(struct control), PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) {
        abort();
    }
    close(file);
    control = mapped;
    vdso_copy = copy_vdso((const char *)getauxval(AT_SYSINFO_EHDR));
}
