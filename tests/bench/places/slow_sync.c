/* Run a command whose fsync and fdatasync calls take longer, in any language and without slowing its other calls.
 *
 *     slow_sync MICROSECONDS COMMAND...
 *     slow_sync /FILE COMMAND...           reads the microseconds from FILE at each call
 *
 * A seccomp filter reports each such call to a child process, which sleeps and then lets the call proceed (Linux 5.19).
 * The command keeps this process's id. LD_PRELOAD would not reach etcd, because Go makes its system calls itself.
 */
#define _GNU_SOURCE
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { PARALLEL_CALLS = 4 }; /* more calls than a server makes at a time, so that no call waits for another */
static int listener;
static const char *delay;

static int delay_us(void) {
    if (*delay != '/') return atoi(delay);
    int microseconds = 0;
    FILE *file = fopen(delay, "r");
    if (file) fscanf(file, "%d", &microseconds), fclose(file);
    return microseconds;
}

static void *delay_calls(void *unused) {
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) continue;
        usleep(delay_us());
        struct seccomp_notif_resp proceed = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &proceed);
    }
}

int main(int argc, char **argv) {
    if (argc < 3) return fprintf(stderr, "usage: slow_sync MICROSECONDS COMMAND...\n"), 2;
    delay = argv[1];
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV, &program);
    if (listener < 0) return perror("seccomp"), 1;
    if (fork() == 0) {
        pthread_t thread;
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        prctl(PR_SET_TIMERSLACK, 1); /* by default, a sleep may end 50 microseconds late */
        for (int i = 1; i < PARALLEL_CALLS; i++) pthread_create(&thread, NULL, delay_calls, NULL);
        delay_calls(NULL);
    }
    close(listener);
    execvp(argv[2], argv + 2);
    return perror(argv[2]), 127;
}
