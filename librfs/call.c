/* Signals, memory and time. */
#include "core.h"

#include <signal.h>
#include <sys/mman.h>
#include <time.h>

#ifndef MADV_POPULATE_READ /* Linux 5.14 */
#define MADV_POPULATE_READ 22
#define MADV_POPULATE_WRITE 23
#endif

#define BIT(signal) (UINT64_C(1) << ((signal)-1))

/* call_begin blocks all signals, also the two by which glibc cancels threads and changes their user. It leaves those of faults
 * and of seccomp alone, since the kernel kills a program that has blocked them. */
void call_begin(struct call *c)
{
	const uint64_t all = ~(BIT(SIGSEGV) | BIT(SIGBUS) | BIT(SIGSYS) | BIT(SIGTRAP));
	*c = (struct call){0};
	sys(rt_sigprocmask, SIG_BLOCK, &all, &c->blocked, sizeof all);
}

void call_end(const struct call *c) { sys(rt_sigprocmask, SIG_SETMASK, &c->blocked, NULL, sizeof c->blocked); }

/* admit unblocks those of some signals that have no handler, so that they kill or stop a program that waits. */
static void admit(const struct call *c, uint64_t signals)
{
	uint64_t plain = 0;
	for (signals &= ~c->blocked; signals; signals &= signals - 1) {
		int signal = __builtin_ctzll(signals) + 1;
		uintptr_t action[4]; /* the kernel's struct sigaction, which starts with the handler */
		if (sys(rt_sigaction, signal, NULL, action, sizeof signals) == 0 && action[0] == (uintptr_t)SIG_DFL)
			plain |= BIT(signal);
	}
	if (plain)
		sys(rt_sigprocmask, SIG_UNBLOCK, &plain, NULL, sizeof plain);
}

/* call_admit_interrupts precedes a system call that waits for the mount. */
void call_admit_interrupts(const struct call *c) { admit(c, BIT(SIGHUP) | BIT(SIGINT) | BIT(SIGQUIT) | BIT(SIGTERM)); }

void call_admit_pending(const struct call *c)
{
	uint64_t pending = 0;
	sys(rt_sigpending, &pending, sizeof pending);
	admit(c, pending);
}

/* is_accessible reports whether the library can copy from or to a buffer without a fault. Before Linux 5.14 it only knows whether the buffer is mapped. */
bool is_accessible(const void *p, size_t len, bool to_write)
{
	uintptr_t start = (uintptr_t)p & -(uintptr_t)getpagesize();
	if (len == 0)
		return true;
	len += (uintptr_t)p - start;
	if (sys(madvise, start, len, to_write ? MADV_POPULATE_WRITE : MADV_POPULATE_READ) == 0)
		return true;
	return sys(madvise, 0, 0, MADV_POPULATE_READ) != 0 && sys(msync, start, len, MS_ASYNC) == 0;
}

/* map maps a memfd, or private memory for -1, with an advice that says what a fork does with it. It returns NULL if that fails. */
void *map(size_t size, int memfd, int advice)
{
	long p = sys(mmap, NULL, size, PROT_READ | PROT_WRITE, memfd < 0 ? MAP_PRIVATE | MAP_ANONYMOUS : MAP_SHARED, memfd, 0);
	if (p < 0)
		return NULL;
	if (sys(madvise, p, size, advice) == 0)
		return (void *)p;
	sys(munmap, p, size);
	return NULL;
}

size_t whole_pages(size_t size) { return roundup(size, (size_t)getpagesize()); }

int64_t now_us(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000 + t.tv_nsec / 1000;
}
