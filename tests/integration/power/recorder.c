/* Preloaded into a process, appends its changes of files to a journal; journal.py has the format.
 *
 *   POWER_ROOT       only files below this directory are recorded
 *   POWER_JOURNAL    the journal, which must exist
 *   POWER_SYNC_MS    how long a sync takes
 *   POWER_DIE_AFTER  SIGKILL after so many creations, renames and removals; 0 for never
 *
 * A change and its record are made under a lock on the journal. So records are in the order of
 * their changes, and a test that holds the lock can kill a process without losing a record.
 */
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE /* it would define open() inline */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum op { WRITE = 1, RESIZE, SYNC_RANGE, SYNC_BEGIN, SYNC_END, CREATE, MKDIR, REMOVE, RENAME };

#define REAL(function) \
    static __typeof__(function) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #function)

static const char *root, *journal_path;
static int sync_ms, die_after;
static __thread int journal;

__attribute__((constructor)) static void configure(void) {
    root = getenv("POWER_ROOT");
    journal_path = getenv("POWER_JOURNAL");
    sync_ms = atoi(getenv("POWER_SYNC_MS"));
    die_after = atoi(getenv("POWER_DIE_AFTER"));
}

/* The journal */

static void lock(void) {
    /* Opened each time, because threads that share a descriptor would share its lock. */
    journal = syscall(SYS_openat, AT_FDCWD, journal_path, O_WRONLY | O_APPEND | O_CLOEXEC);
    while (flock(journal, LOCK_EX))
        if (errno != EINTR) abort();
}

static void unlock(void) {
    int error = errno;
    flock(journal, LOCK_UN);
    close(journal);
    errno = error;
}

static void append(const void *data, size_t size) {
    if (size && syscall(SYS_write, journal, data, size) != (long)size) abort();
}

static void append_header(enum op op, uint64_t inode, uint64_t number, size_t size) {
    uint64_t header[] = {op, inode, number, size};
    append(header, sizeof header);
}

static void record(enum op op, uint64_t inode, uint64_t number, const char *text) {
    append_header(op, inode, number, strlen(text));
    append(text, strlen(text));
    if (op >= CREATE && die_after && !--die_after) kill(getpid(), SIGKILL);
}

/* Which files are recorded */

/* The inode of an open file or directory below the root; 0 for any other. */
static uint64_t inode_of(int fd) {
    struct stat status;
    char link[40], path[PATH_MAX] = "";
    if (!root || fstat(fd, &status)) return 0;
    if (!S_ISREG(status.st_mode) && !S_ISDIR(status.st_mode)) return 0;
    sprintf(link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0) return 0;
    return strncmp(path, root, strlen(root)) ? 0 : status.st_ino;
}

static uint64_t parent_of(int at, const char *path) {
    char parent[PATH_MAX];
    snprintf(parent, sizeof parent, "%.*s.", (int)(basename(path) - path), path);
    int fd = syscall(SYS_openat, at, parent, O_PATH | O_CLOEXEC);
    if (fd < 0) return 0;
    uint64_t inode = inode_of(fd);
    close(fd);
    return inode;
}

/* Syncs: only the model needs them, so the real disk is not waited for. */

static void record_sync(enum op op, uint64_t inode, uint64_t number, const char *text) {
    if (op != SYNC_BEGIN && sync_ms) usleep(1000 * sync_ms);
    lock();
    record(op, inode, number, text);
    unlock();
}

int fsync(int fd) {
    uint64_t inode = inode_of(fd);
    if (!inode) return syscall(SYS_fsync, fd);
    record_sync(SYNC_BEGIN, inode, gettid(), "");
    record_sync(SYNC_END, inode, gettid(), "");
    return 0;
}

int fdatasync(int fd) { return fsync(fd); }

/* Content */

/* All writes end here. An offset of -1 is the file's position. */
ssize_t pwritev2(int fd, const struct iovec *pieces, int count, off_t offset, int flags) {
    REAL(pwritev2);
    uint64_t inode = inode_of(fd);
    if (!inode) return real(fd, pieces, count, offset, flags);
    lock();
    ssize_t written = real(fd, pieces, count, offset, flags);
    if (written > 0) {
        if (offset < 0) offset = lseek(fd, 0, SEEK_CUR) - written;
        append_header(WRITE, inode, offset, written);
        for (size_t left = written, size; left; left -= size, pieces++) {
            size = pieces->iov_len < left ? pieces->iov_len : left;
            append(pieces->iov_base, size);
        }
    }
    unlock();
    if (written > 0 && (flags & (RWF_DSYNC | RWF_SYNC) || fcntl(fd, F_GETFL) & O_DSYNC)) {
        char length[24];
        sprintf(length, "%zd", written);
        record_sync(SYNC_RANGE, inode, offset, length);
    }
    return written;
}

ssize_t pwritev(int fd, const struct iovec *pieces, int count, off_t offset) {
    return pwritev2(fd, pieces, count, offset, 0);
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t offset) {
    return pwritev(fd, &(struct iovec){(void *)data, size}, 1, offset);
}

ssize_t writev(int fd, const struct iovec *pieces, int count) {
    return pwritev(fd, pieces, count, -1);
}

ssize_t write(int fd, const void *data, size_t size) { return pwrite(fd, data, size, -1); }

int ftruncate(int fd, off_t size) {
    REAL(ftruncate);
    uint64_t inode = inode_of(fd);
    if (!inode) return real(fd, size);
    lock();
    int result = real(fd, size);
    if (!result) record(RESIZE, inode, size, "");
    unlock();
    return result;
}

/* Names */

static int open_file(int at, const char *path, int flags, va_list more) {
    int mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(more, int) : 0;
    uint64_t parent = flags & (O_CREAT | O_TRUNC) ? parent_of(at, path) : 0;
    if (!parent) return syscall(SYS_openat, at, path, flags, mode);
    lock();
    int is_new = faccessat(at, path, F_OK, 0);
    int fd = syscall(SYS_openat, at, path, flags, mode);
    if (fd >= 0 && is_new) record(CREATE, parent, inode_of(fd), basename(path));
    else if (fd >= 0 && flags & O_TRUNC) record(RESIZE, inode_of(fd), 0, "");
    unlock();
    return fd;
}

int openat(int at, const char *path, int flags, ...) {
    va_list more;
    va_start(more, flags);
    int fd = open_file(at, path, flags, more);
    va_end(more);
    return fd;
}

int open(const char *path, int flags, ...) {
    va_list more;
    va_start(more, flags);
    int fd = open_file(AT_FDCWD, path, flags, more);
    va_end(more);
    return fd;
}

int mkdirat(int at, const char *path, mode_t mode) {
    REAL(mkdirat);
    struct stat made;
    uint64_t parent = parent_of(at, path);
    if (!parent) return real(at, path, mode);
    lock();
    int result = real(at, path, mode);
    if (!result && !fstatat(at, path, &made, 0)) record(MKDIR, parent, made.st_ino, basename(path));
    unlock();
    return result;
}

int unlinkat(int at, const char *path, int flags) {
    REAL(unlinkat);
    uint64_t parent = parent_of(at, path);
    if (!parent) return real(at, path, flags);
    lock();
    int result = real(at, path, flags);
    if (!result) record(REMOVE, parent, 0, basename(path));
    unlock();
    return result;
}

int renameat(int old_at, const char *old, int new_at, const char *new) {
    REAL(renameat);
    char names[2 * NAME_MAX + 2];
    uint64_t old_parent = parent_of(old_at, old), new_parent = parent_of(new_at, new);
    if (!new_parent) return real(old_at, old, new_at, new);
    snprintf(names, sizeof names, "%s/%s", basename(old), basename(new));
    lock();
    int result = real(old_at, old, new_at, new);
    if (!result) record(RENAME, old_parent, new_parent, names);
    unlock();
    return result;
}

int mkdir(const char *path, mode_t mode) { return mkdirat(AT_FDCWD, path, mode); }
int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }
int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }
int rename(const char *old, const char *new) { return renameat(AT_FDCWD, old, AT_FDCWD, new); }

/* glibc's second names, which on a 64-bit system are the same functions. */
#define ALIAS(name, function) extern __typeof__(name) name __attribute__((alias(#function)))
ALIAS(pwritev64v2, pwritev2);
ALIAS(pwritev64, pwritev);
ALIAS(pwrite64, pwrite);
ALIAS(ftruncate64, ftruncate);
ALIAS(openat64, openat);
ALIAS(open64, open);
