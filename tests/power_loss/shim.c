/* A library that is preloaded into each node. It delays syncs, freezes the cluster at a chosen
 * disk call, and plants faults. The test steers it through a shared file; see shim.py. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { VICTIMS_MAX = 8, TEXT_BYTES = 512, LATE_SYNC_SECONDS = 5 };
enum { NO_FAULT, SYNCS_DO_NOTHING, LOG_SYNC_RETURNS_EARLY };

/* `_Control` in shim.py has the same layout, and describes the fields. */
static struct {
    atomic_int sync_delay_microseconds;
    atomic_int planted_fault;
    atomic_int points_left;
    atomic_int is_counting;
    atomic_int has_frozen;
    pid_t victims[VICTIMS_MAX];
    char pattern[TEXT_BYTES];
    char frozen_at[TEXT_BYTES];
} *control;

__attribute__((constructor)) static void map_control_file(void) {
    const char *path = getenv("POWER_LOSS_CONTROL");
    int file = path ? open(path, O_RDWR) : -1;
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) {
        perror("POWER_LOSS_CONTROL");
        abort();
    }
    close(file);
}

/* -- Freezing at a chosen call ---------------------------------------------------------------- */

static void freeze_victims(const char *point) {
    for (int i = 0; i < VICTIMS_MAX; i++) {
        if (control->victims[i] > 0 && control->victims[i] != getpid()) {
            kill(control->victims[i], SIGSTOP);
        }
    }
    strcpy(control->frozen_at, point);
    control->has_frozen = 1;
    raise(SIGSTOP);
}

/* The countdown begins at the first point that matches. It then counts the points of all
 * files, because an operation such as a snapshot touches several. */
static void pass_point(const char *event, const char *path) {
    if (control->points_left <= 0) {
        return;
    }
    char point[TEXT_BYTES];
    snprintf(point, sizeof point, "%.400s: %s", path, event);
    if (strstr(point, control->pattern)) {
        control->is_counting = 1;
    }
    if (control->is_counting && atomic_fetch_sub(&control->points_left, 1) == 1) {
        freeze_victims(point);
    }
}

/* -- Syncs ------------------------------------------------------------------------------------ */

static atomic_int is_late_sync_pending;

static void *sync_late(void *argument) {
    int file = (intptr_t)argument;
    sleep(LATE_SYNC_SECONDS);
    is_late_sync_pending = 0;
    syscall(SYS_fsync, file);
    close(file);
    return NULL;
}

/* The data does become durable, but long after the caller has been told so. */
static void sync_in_background(int file) {
    pthread_t thread;
    if (!atomic_exchange(&is_late_sync_pending, 1)) {
        pthread_create(&thread, NULL, sync_late, (void *)(intptr_t)dup(file));
        pthread_detach(thread);
    }
}

static int sync_file(long system_call, int file) {
    char link[32], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = '\0';

    if (control->planted_fault == LOG_SYNC_RETURNS_EARLY && strstr(path, "/wal/")) {
        sync_in_background(file);
        return 0;
    }
    usleep(control->sync_delay_microseconds);
    pass_point("before its sync", path);
    if (control->planted_fault != SYNCS_DO_NOTHING && syscall(system_call, file) != 0) {
        return -1;
    }
    pass_point("after its sync", path);
    return 0;
}

int fsync(int file) { return sync_file(SYS_fsync, file); }

int fdatasync(int file) { return sync_file(SYS_fdatasync, file); }

/* -- Changes of directories ------------------------------------------------------------------- */

static int after_change(int result, const char *event, const char *path) {
    if (result == 0) {
        pass_point(event, path);
    }
    return result;
}

int rename(const char *from, const char *to) {
    int (*real_rename)(const char *, const char *) = dlsym(RTLD_NEXT, "rename");
    return after_change(real_rename(from, to), "after its rename", to);
}

int link(const char *from, const char *to) {
    int (*real_link)(const char *, const char *) = dlsym(RTLD_NEXT, "link");
    return after_change(real_link(from, to), "after its link", to);
}

int unlink(const char *path) {
    int (*real_unlink)(const char *) = dlsym(RTLD_NEXT, "unlink");
    return after_change(real_unlink(path), "after its removal", path);
}
