/* slow_syncs MICROSECONDS PROGRAM [ARGUMENT...]
 *
 * Executes the program, and adds that time to every sync that it or its descendants make. It needs
 * Linux 5.19, and no privileges.
 *
 * A seccomp filter suspends those system calls, and a child process lets each continue when it is
 * due. The alternatives are unfair to a program in Go: it bypasses a preloaded library, and strace
 * stops every system call of a thread until that thread has made its first sync.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000
#define WAITING_MAX 4096

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define RETURN(action) BPF_STMT(BPF_RET | BPF_K, action)
#define ON(call, action) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), RETURN(action)
#define DELAY(call) ON(call, SECCOMP_RET_USER_NOTIF)
#define DELAY_WITH_FLAGS(call, argument, flags) \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 4), LOAD(args[argument]), \
    BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, flags, 0, 1), RETURN(SECCOMP_RET_USER_NOTIF), RETURN(SECCOMP_RET_ALLOW)

static struct sock_filter rules[] = {
    LOAD(nr),
    DELAY(SYS_fsync),
    DELAY(SYS_fdatasync),
    DELAY(SYS_sync_file_range),
    DELAY(SYS_msync),
    DELAY(SYS_syncfs),
    DELAY(SYS_sync),
    DELAY_WITH_FLAGS(SYS_pwritev2, 5, RWF_DSYNC | RWF_SYNC),
    /* This stands for one write to the file. slow_syncs.py checks that no such file stays open. */
    DELAY_WITH_FLAGS(SYS_openat, 2, O_DSYNC),
    /* A filter cannot see what goes through these, so the program must do without them. */
    ON(SYS_io_uring_setup, SECCOMP_RET_ERRNO | ENOSYS),
    ON(SYS_io_setup, SECCOMP_RET_ERRNO | ENOSYS),
    RETURN(SECCOMP_RET_ALLOW),
};

static int64_t monotonic_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * SECOND_NS + time.tv_nsec;
}

/* All calls wait equally long, so a queue keeps them in the order in which they are due. */
static void release_when_due(int listener, int64_t delay_ns) {
    static struct { uint64_t id; int64_t due; } waiting[WAITING_MAX];
    for (uint64_t first = 0, end = 0;;) {
        int64_t left = first < end ? waiting[first % WAITING_MAX].due - monotonic_ns() : SECOND_NS;
        if (left <= 0) {
            struct seccomp_notif_resp response = {
                .id = waiting[first++ % WAITING_MAX].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response); /* this fails if the caller was killed */
            continue;
        }
        struct pollfd input = {listener, end - first < WAITING_MAX ? POLLIN : 0, 0};
        struct timespec timeout = {left / SECOND_NS, left % SECOND_NS};
        struct seccomp_notif call = {0};
        if (ppoll(&input, 1, &timeout, NULL) > 0 && !ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            waiting[end % WAITING_MAX].id = call.id;
            waiting[end++ % WAITING_MAX].due = monotonic_ns() + delay_ns;
        }
    }
}

int main(int count, char **arguments) {
    if (count < 3) errx(2, "usage: slow_syncs MICROSECONDS PROGRAM [ARGUMENT...]");
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    /* Without the second flag, a signal would restart the call and its delay. */
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (listener < 0) err(1, "installing the filter");
    pid_t program = getpid(), child = fork();
    if (child < 0) err(1, "fork");
    if (!child) {
        setsid(); /* the program may still sync after a signal to its process group */
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        prctl(PR_SET_TIMERSLACK, 1);
        if (getppid() == program) release_when_due(listener, atoll(arguments[1]) * 1000);
        return 0;
    }
    execvp(arguments[2], arguments + 2);
    err(1, "%s", arguments[2]);
}
