// Hides instructions from a process, so that libraries which choose their kernels at run time take those of an older processor.
// Preloaded, and compiled with KEEP_AVX512 and KEEP_AVX_VNNI as 0 or 1. Linux makes `cpuid` fault, and the handler answers in its place.

#define _GNU_SOURCE
#include <asm/prctl.h>
#include <cpuid.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

#define BIT(n) (1u << (n))

// Leaf 7, subleaf 0. The AVX-512 of Skylake: F, DQ, CD, BW, VL.
static const unsigned AVX512_EBX = BIT(16) | BIT(17) | BIT(28) | BIT(30) | BIT(31);
// IFMA; VBMI, VBMI2, VNNI, BITALG, VPOPCNTDQ; VP2INTERSECT, FP16 and AMX.
static const unsigned LATER_EBX = BIT(21);
static const unsigned LATER_ECX = BIT(1) | BIT(6) | BIT(11) | BIT(12) | BIT(14);
static const unsigned LATER_EDX = BIT(8) | BIT(22) | BIT(23) | BIT(24) | BIT(25);
// Subleaf 1, all of which is later.
static const unsigned AVX_VNNI_EAX = BIT(4);

static long allow_cpuid(int is_allowed) { return syscall(SYS_arch_prctl, ARCH_SET_CPUID, is_allowed); }

static void answer(int number, siginfo_t *info, void *context) {
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    const unsigned char *code = (const unsigned char *)registers[REG_RIP];
    if (info->si_code != SI_KERNEL || code[0] != 0x0F || code[1] != 0xA2) {
        // A real fault, which ends the process when it is repeated.
        signal(number, SIG_DFL);
        return;
    }
    unsigned leaf = registers[REG_RAX], subleaf = registers[REG_RCX], a, b, c, d;
    allow_cpuid(1);
    __cpuid_count(leaf, subleaf, a, b, c, d);
    allow_cpuid(0);
    if (leaf == 7 && subleaf == 0) {
        b &= ~(LATER_EBX | (KEEP_AVX512 ? 0 : AVX512_EBX));
        c &= ~LATER_ECX;
        d &= ~LATER_EDX;
    } else if (leaf == 7 && subleaf == 1) {
        a &= KEEP_AVX_VNNI ? AVX_VNNI_EAX : 0;
        d = 0;
    }
    registers[REG_RAX] = a;
    registers[REG_RBX] = b;
    registers[REG_RCX] = c;
    registers[REG_RDX] = d;
    registers[REG_RIP] += 2;
}

__attribute__((constructor)) static void install(void) {
    struct sigaction action = {.sa_sigaction = answer, .sa_flags = SA_SIGINFO};
    if (sigaction(SIGSEGV, &action, NULL) != 0 || allow_cpuid(0) != 0) {
        perror("this machine cannot hide instructions (no cpuid_fault in /proc/cpuinfo)");
        _exit(1);
    }
}
