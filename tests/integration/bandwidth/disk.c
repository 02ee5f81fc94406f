// A disk with one queue, for LD_PRELOAD: a sync waits for earlier ones, and for its file's bytes.
// The processes that name the same file in DISK_STATE share it.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// As `State` in disk.py.
static struct { _Atomic long rate, varies, syncs, hangs, written, burst, busy_until_ns; } *disk;
// The latencies of a disk that `varies`, in turn.
static const long latency_ms[] = {14, 4, 21, 8, 30, 12, 17, 6, 25, 10, 15};
#define LATENCIES (sizeof latency_ms / sizeof *latency_ms)
// By inode, since a file may be synced through another descriptor.
#define FILES 1000003
static _Atomic long unsynced[FILES];

__attribute__((constructor)) static void attach(void) {
    int fd = open(getenv("DISK_STATE"), O_RDWR);
    disk = mmap(0, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    close(fd);
}

static long wrote(int fd, long size) {
    struct stat file;
    if (size <= 0 || fd <= 2 || fstat(fd, &file) || !S_ISREG(file.st_mode)) return size;
    _Atomic long *bytes = &unsynced[file.st_ino % FILES];
    if ((*bytes += size) > file.st_size) *bytes = file.st_size;  // the inode was another file's
    long waiting = *bytes, burst = disk->burst;
    while (waiting > burst && !atomic_compare_exchange_weak(&disk->burst, &burst, waiting)) {}
    disk->written += size;
    return size;
}

static void drain(int fd) {
    struct stat file;
    struct timespec at;
    while (disk->hangs) usleep(10000);
    if (fstat(fd, &file)) return;
    long size = atomic_exchange(&unsynced[file.st_ino % FILES], 0), rate = disk->rate;
    if (!rate || !S_ISREG(file.st_mode)) return;
    clock_gettime(CLOCK_MONOTONIC, &at);
    long now = at.tv_sec * 1000000000 + at.tv_nsec, busy = disk->busy_until_ns, end;
    do end = (busy > now ? busy : now) + (long)(1e9 * size / rate);
    while (!atomic_compare_exchange_weak(&disk->busy_until_ns, &busy, end));
    long turn = disk->syncs++;
    if (disk->varies) end += 1000000 * latency_ms[turn % LATENCIES];
    at = (struct timespec){end / 1000000000, end % 1000000000};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &at, 0)) {}
}

ssize_t write(int fd, const void *data, size_t size) {
    return wrote(fd, syscall(SYS_write, fd, data, size));
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    return wrote(fd, syscall(SYS_writev, fd, parts, count));
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    return wrote(fd, syscall(SYS_pwrite64, fd, data, size, offset));
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t offset) {
    return pwrite64(fd, data, size, offset);
}

ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t offset, int flags) {
    long size = wrote(fd, syscall(SYS_pwritev2, fd, parts, count, offset, 0, flags));
    if (size > 0 && flags & RWF_DSYNC) drain(fd);
    return size;
}

int fsync(int fd) {
    drain(fd);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    drain(fd);
    return syscall(SYS_fdatasync, fd);
}
