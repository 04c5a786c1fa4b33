/* Preloaded into a process: while the file SWITCH exists, each flush takes DELAY_US longer. */
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

static int flush(long call, int fd) {
    int saved = errno;
    if (access(SWITCH, F_OK) == 0) usleep(DELAY_US);
    errno = saved;
    return syscall(call, fd);
}

int fsync(int fd) { return flush(SYS_fsync, fd); }
int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }
