// Preloaded into every broker, to count its fsync and fdatasync calls and to delay their return.
//
// Replacing libc's functions would miss Malachi, which makes these system calls itself. So a seccomp filter
// turns each into a signal, and the handler repeats the call with a mark that the filter lets through.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#if defined(__x86_64__)
#define ARGUMENT gregs[REG_RDI]
#define RESULT gregs[REG_RAX]
#elif defined(__aarch64__)
#define ARGUMENT regs[0]
#define RESULT regs[0]
#endif

#define MARK 0x6d616c61

// The file $FSYNC_CONTROL, shared with src/host/fsyncs.rs. The delay can change without restarting a warm JVM.
static struct {
    _Atomic uint64_t delay_nanos, calls, added_nanos;
} *control;

static uint64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000ull + time.tv_nsec;
}

static void on_fsync(int signal, siginfo_t *info, void *context) {
    mcontext_t *registers = &((ucontext_t *)context)->uc_mcontext;
    int saved = errno;
    registers->RESULT = syscall(info->si_syscall, registers->ARGUMENT, MARK) ? -errno : 0;
    struct timespec left = {.tv_nsec = control->delay_nanos};
    if (left.tv_nsec) {
        uint64_t start = now();
        while (nanosleep(&left, &left) && errno == EINTR) {}
        control->added_nanos += now() - start;
    }
    control->calls++;
    errno = saved;
}

__attribute__((constructor)) static void install(void) {
    int file = open(getenv("FSYNC_CONTROL"), O_RDWR | O_CLOEXEC);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    struct sigaction action = {.sa_sigaction = on_fsync, .sa_flags = SA_SIGINFO};
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 1, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[1])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, MARK, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    // Without SPEC_ALLOW, some kernels slow a filtered process down with further Spectre mitigations.
    if (control == MAP_FAILED || sigaction(SIGSYS, &action, NULL) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
        syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_SPEC_ALLOW, &program)) {
        err(1, "cannot intercept fsync");
    }
}
