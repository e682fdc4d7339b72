/* The library's own descriptors: sockets and eventfds. The program may close them at any time, and reuse their numbers.
 *
 * So each carries a mark, which the library checks before each use. All eventfds have the same inode, which rules out fstat.
 * The mark is the signal of F_SETSIG: it has no effect without O_ASYNC, and no program chooses one that glibc reserves. */
#include "core.h"

#include <fcntl.h>
#include <limits.h>
#include <sys/resource.h>
#include <sys/select.h>

/* All own descriptors lie between these. A child inherits the two. */
_Atomic int own_lowest = INT_MAX;
static _Atomic int own_highest;

static bool is_marked(int fd) { return sys(fcntl, fd, F_GETSIG) == library.mark; }

/* first_number is above the numbers of shells and, if the limit allows, of select(2). */
static long first_number(void)
{
	struct rlimit limit = {0};
	sys(prlimit64, 0, RLIMIT_NOFILE, NULL, &limit);
	return (long)MAX(10, MIN(FD_SETSIZE, limit.rlim_cur / 4 * 3));
}

/* own_adopt moves a descriptor to a high number. It closes fd, also when it returns NULL. */
struct own *own_adopt(int fd)
{
	struct process *p = process();
	struct own *slot = NULL;
	int high = (int)sys(fcntl, fd, F_DUPFD_CLOEXEC, first_number());
	sys(close, fd);
	if (high < 0)
		return NULL;
	pthread_mutex_lock(&p->mu);
	for (struct own *o = p->own; o < p->own + MAX_OWN; o++) {
		int same = high;
		atomic_compare_exchange_strong(&o->fd, &same, -1); /* the program has closed that one, and the mark would revive it */
		if (!slot && o->fd == 0)
			slot = o;
	}
	if (slot && sys(fcntl, high, F_SETSIG, library.mark) == 0) {
		own_lowest = MIN(own_lowest, high);
		own_highest = MAX(own_highest, high);
		slot->fd = high;
	} else {
		slot = NULL;
		sys(close, high);
	}
	pthread_mutex_unlock(&p->mu);
	return slot;
}

/* own_hold returns the descriptor, or -1 if it is lost. own_release follows in both cases. */
int own_hold(struct own *o)
{
	o->users++;
	int fd = o->fd;
	return fd > 0 && is_marked(fd) ? fd : -1;
}

void own_release(struct own *o) { o->users--; }

void own_close(struct own *o)
{
	struct process *p = process();
	pthread_mutex_lock(&p->mu);
	int fd = own_hold(o);
	if (fd >= 0)
		sys(close, fd);
	own_release(o);
	o->fd = 0;
	pthread_mutex_unlock(&p->mu);
}

/* own_yield precedes the program's close or dup2 of a number. It waits for threads that have checked the mark and not yet used the descriptor. */
void own_yield(int fd)
{
	if (fd < own_lowest || fd > own_highest || !process_is_ours())
		return;
	struct process *p = process();
	for (struct own *o = p->own; o < p->own + MAX_OWN; o++) {
		int same = fd;
		if (atomic_compare_exchange_strong(&o->fd, &same, -1))
			while (o->users > 0 && o->fd == -1)
				sched_yield();
	}
}

/* A child that kept the sockets would keep the sessions alive after its parent's end. */
static void close_inherited(void)
{
	int saved = errno;
	for (int fd = own_lowest; fd <= own_highest; fd++)
		if (is_marked(fd))
			sys(close, fd);
	errno = saved;
}

__attribute__((constructor)) static void watch_forks(void) { pthread_atfork(NULL, NULL, close_inherited); }
