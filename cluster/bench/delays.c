/* Preloaded into a node, this gives it the latencies of a deployment, without privileges.
 *
 * A sync takes at least SYNC_NS. A TCP connection to 127.0.0.1 passes through two threads, which
 * hold its bytes for half of ROUND_TRIP_NS in each direction without limiting the bandwidth.
 * delays.py defines both times.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * SECOND_NS + time.tv_nsec;
}

/* Threads inherit it. The default would add 50 microseconds to each delay. */
__attribute__((constructor)) static void remove_timer_slack(void) { prctl(PR_SET_TIMERSLACK, 1); }

static int slow_sync(long call, int file) {
    int64_t due = now() + SYNC_NS;
    struct timespec until = {due / SECOND_NS, due % SECOND_NS};
    int result = syscall(call, file);
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL) == EINTR) {}
    return result;
}

int fsync(int file) { return slow_sync(SYS_fsync, file); }
int fdatasync(int file) { return slow_sync(SYS_fdatasync, file); }

struct link { int from, to; };
struct packet { struct packet *next; int64_t due; size_t size; char data[]; };

static void *forward(void *argument) {
    struct link *link = argument;
    struct pollfd source = {link->from, POLLIN, 0};
    struct packet *first = NULL, *last = NULL;
    char buffer[1 << 18];
    setsockopt(link->to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    while (source.fd >= 0 || first) {
        struct timespec wait = {0, first ? first->due - now() : 0};
        if (first && wait.tv_nsec <= 0) {
            struct packet *sent = first;
            if (send(link->to, sent->data, sent->size, MSG_NOSIGNAL) != (ssize_t)sent->size) source.fd = -1;
            first = sent->next;
            free(sent);
        } else if (ppoll(&source, 1, first ? &wait : NULL, NULL) > 0) {
            ssize_t size = read(source.fd, buffer, sizeof buffer);
            if (size <= 0) {
                source.fd = -1;
                continue;
            }
            struct packet *packet = malloc(sizeof *packet + size);
            *packet = (struct packet){NULL, now() + ROUND_TRIP_NS / 2, size};
            memcpy(packet->data, buffer, size);
            *(first ? &last->next : &first) = packet;
            last = packet;
        }
    }
    shutdown(link->to, SHUT_WR);
    return NULL;
}

/* `from` is a listening socket, and `to` is connected to the destination. */
static void *relay(void *argument) {
    struct link *given = argument;
    struct link out = {accept(given->from, NULL, NULL), given->to}, back = {out.to, out.from};
    pthread_t other;
    close(given->from);
    free(given);
    if (pthread_create(&other, NULL, forward, &back)) abort();
    forward(&out);
    pthread_join(other, NULL);
    close(out.from);
    close(out.to);
    return NULL;
}

int connect(int client, const struct sockaddr *address, socklen_t size) {
    struct sockaddr_in local = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    if (address->sa_family != AF_INET || ((struct sockaddr_in *)address)->sin_addr.s_addr != local.sin_addr.s_addr)
        return syscall(SYS_connect, client, address, size);
    int onward = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (syscall(SYS_connect, onward, address, size)) {
        close(onward);
        return -1;
    }
    struct link *link = malloc(sizeof *link);
    *link = (struct link){socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), onward};
    pthread_t thread;
    size = sizeof local;
    if (bind(link->from, &local, size) || listen(link->from, 1) || getsockname(link->from, &local, &size) ||
        pthread_create(&thread, NULL, relay, link))
        abort();
    pthread_detach(thread);
    return syscall(SYS_connect, client, &local, size);
}
