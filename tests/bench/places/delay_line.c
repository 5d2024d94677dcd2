/* TCP relay on 127.0.0.1 that delays each byte by a fixed time in each direction.
 *
 *     delay_line MICROSECONDS LISTEN_PORT:TARGET_PORT...
 *
 * One thread serves each direction of a connection. Bandwidth is not limited. The relay prints a line when it listens.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

static long delay_ns;

struct chunk { struct chunk *next; long due; ssize_t size; char data[]; };
struct pipe { int from, to; };
struct route { int listener, target_port; };

static long now_ns(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec * 1000000000L + t.tv_nsec;
}

static struct sockaddr_in loopback(int port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

/* Copy one direction of a connection. The chunks that are not due yet wait in a list, oldest first. */
static void *pump(void *argument) {
    struct pipe p = *(struct pipe *)argument;
    struct chunk *head = NULL, *last = NULL;
    char buffer[1 << 16];
    int is_open = 1;
    free(argument);
    while (is_open || head) {
        long wait = head ? head->due - now_ns() : 0;
        if (head && wait <= 0) {
            struct chunk *sent = head;
            if (write(p.to, sent->data, sent->size) != sent->size) is_open = 0;
            head = sent->next;
            free(sent);
            continue;
        }
        struct timespec timeout = {wait / 1000000000L, wait % 1000000000L};
        struct pollfd readable = {is_open ? p.from : -1, POLLIN, 0};
        if (ppoll(&readable, 1, head ? &timeout : NULL, NULL) <= 0) continue;
        ssize_t size = read(p.from, buffer, sizeof buffer);
        if (size <= 0) { is_open = 0; continue; }
        struct chunk *chunk = malloc(sizeof *chunk + size);
        *chunk = (struct chunk){NULL, now_ns() + delay_ns, size};
        memcpy(chunk->data, buffer, size);
        if (head) last->next = chunk; else head = chunk;
        last = chunk;
    }
    shutdown(p.to, SHUT_RDWR);
    close(p.from);
    close(p.to);
    return NULL;
}

static void start(void *(*function)(void *), void *argument) {
    pthread_t thread;
    pthread_create(&thread, NULL, function, argument);
    pthread_detach(thread);
}

/* Accept the connections of one route, and connect each of them to the route's target. */
static void *serve(void *argument) {
    struct route *route = argument;
    for (int on = 1;;) {
        int ends[2] = {accept(route->listener, NULL, NULL), socket(AF_INET, SOCK_STREAM, 0)};
        struct sockaddr_in target = loopback(route->target_port);
        if (ends[0] >= 0 && connect(ends[1], (struct sockaddr *)&target, sizeof target) == 0)
            for (int i = 0; i < 2; i++) {
                struct pipe *p = malloc(sizeof *p);
                setsockopt(ends[i], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
                *p = (struct pipe){dup(ends[i]), dup(ends[1 - i])};
                start(pump, p);
            }
        close(ends[0]);
        close(ends[1]);
    }
}

int main(int argc, char **argv) {
    if (argc < 3) return fprintf(stderr, "usage: delay_line MICROSECONDS LISTEN_PORT:TARGET_PORT...\n"), 2;
    signal(SIGPIPE, SIG_IGN);
    prctl(PR_SET_TIMERSLACK, 1); /* by default, a timeout may end 50 microseconds late */
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    delay_ns = atol(argv[1]) * 1000;
    for (int i = 2, on = 1, port; i < argc; i++) {
        struct route *route = malloc(sizeof *route);
        if (sscanf(argv[i], "%d:%d", &port, &route->target_port) != 2) return fprintf(stderr, "not PORT:PORT: %s\n", argv[i]), 2;
        struct sockaddr_in address = loopback(port);
        route->listener = socket(AF_INET, SOCK_STREAM, 0);
        setsockopt(route->listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
        if (bind(route->listener, (struct sockaddr *)&address, sizeof address) || listen(route->listener, 64)) return perror(argv[i]), 1;
        start(serve, route);
    }
    puts("listening");
    fflush(stdout);
    pause();
}
