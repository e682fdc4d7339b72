/* Rings. A call borrows one from its session, so a process has as many as it had calls under way at once, however many threads come and go. */
#include "core.h"

#include <linux/futex.h>
#include <stdlib.h>
#include <sys/mman.h>

enum { CHECK_US = 250000 };

static int64_t poll_us; /* how long a wait spins before it sleeps */

__attribute__((constructor)) static void read_environment(void)
{
	const char *text = secure_getenv("RFS_POLL_US");
	int saved = errno;
	long us = text ? strtol(text, NULL, 10) : 0;
	poll_us = MIN(us, CHECK_US);
	errno = saved;
}

static size_t ring_size(void) { return sizeof(struct header) + library.entries * (sizeof(struct request) + sizeof(struct completion)); }
static struct request *requests(const struct ring *r) { return (struct request *)(r->header + 1); }
static struct completion *completions(const struct ring *r) { return (struct completion *)(requests(r) + library.entries); }

static const char *create(struct ring *r)
{
	int fds[2];
	const char *why = session_share(r->session, NEW_REGION, library.bounce, &r->bounce.id, fds);
	if (why)
		return why;
	r->bounce.base = map(library.bounce, fds[0], MADV_DONTFORK);
	sys(close, fds[0]);
	if ((why = session_share(r->session, NEW_RING, library.entries, &r->id, fds)))
		return why;
	r->header = map(ring_size(), fds[0], MADV_DONTFORK);
	sys(close, fds[0]);
	r->bell = own_adopt(fds[1]);
	return r->bounce.base && r->header && r->bell ? NULL : why_resources;
}

void ring_unmap(struct ring *r)
{
	if (r->header)
		sys(munmap, r->header, ring_size());
	if (r->bounce.base)
		sys(munmap, r->bounce.base, library.bounce);
	if (r->bell)
		own_close(r->bell);
}

static void destroy(struct ring *r, int64_t full_until)
{
	struct session *s = r->session;
	session_free(s, r->id);
	session_free(s, r->bounce.id);
	ring_unmap(r);
	pthread_mutex_lock(&process()->mu);
	*r = (struct ring){0};
	s->full_until = full_until;
	pthread_mutex_unlock(&process()->mu);
}

/* ring_get borrows a ring without requests. ring_put follows. */
const char *ring_get(const struct call *c, struct session *s, struct ring **out)
{
	const char *why = NULL;
	pthread_mutex_lock(&process()->mu);
	struct ring *r = s->idle;
	if (r) {
		s->idle = r->next_idle;
	} else if (now_us() < s->full_until) {
		why = s->why_full;
	} else {
		for (r = s->rings; r < s->rings + MAX_RINGS && r->session;)
			r++;
		r = r < s->rings + MAX_RINGS ? r : NULL;
		if (r)
			r->session = s;
		else
			why = "the process has more than 128 calls under way";
	}
	pthread_mutex_unlock(&process()->mu);
	if (r && !r->header) {
		call_admit_interrupts(c);
		if ((why = create(r))) {
			s->why_full = why;
			destroy(r, now_us() + RETRY_US);
		}
	}
	*out = why ? NULL : r;
	return why;
}

void ring_put(struct ring *r)
{
	if (r->broken) {
		destroy(r, 0);
		return;
	}
	pthread_mutex_lock(&process()->mu);
	r->next_idle = r->session->idle;
	r->session->idle = r;
	pthread_mutex_unlock(&process()->mu);
}

/* ring_bounce returns a part of the bounce region. The program touches its pages first, so that they count for its cgroup and lie on its NUMA node. */
char *ring_bounce(struct ring *r, size_t at, size_t len)
{
	if (r->touched < at + len) {
		size_t end = whole_pages(at + len);
		(void)is_accessible(r->bounce.base + r->touched, end - r->touched, true);
		r->touched = end;
	}
	return r->bounce.base + at;
}

/* ring_add needs a ring with fewer unread requests than entries. */
void ring_add(struct ring *r, const struct request *q) { requests(r)[r->added++ % library.entries] = *q; }

/* ring_submit hands the added requests to the mount, or drops them if the ring is broken. With last, no more follow before all have completed. */
void ring_submit(struct ring *r, bool last)
{
	if (r->added == r->submitted)
		return;
	int bell = own_hold(r->bell); /* first, since a request that the mount may or may not have seen cannot be taken back */
	if ((r->broken |= bell < 0)) {
		r->added = r->submitted;
	} else {
		const uint64_t one = 1;
		requests(r)[(r->added - 1) % library.entries].flags |= last ? LAST : 0;
		r->header->submitted = r->submitted = r->added;
		if (atomic_exchange(&r->header->asleep, 0))
			sys(write, bell, &one, sizeof one);
	}
	own_release(r->bell);
}

/* mount_is_dead is the check of a long wait. fd is a file of the mount. */
static bool mount_is_dead(const struct call *c, struct ring *r, int fd)
{
	struct hello h;
	call_admit_pending(c);
	bool has_bell = own_hold(r->bell) >= 0;
	own_release(r->bell);
	if (!has_bell) { /* the mount may have missed the last requests; this ends them */
		session_free(r->session, r->id);
		r->id = 0;
	}
	if (!session_is_over(r->session))
		return false;
	bool hung_up = own_hold(r->session->socket) >= 0;
	own_release(r->session->socket);
	if (hung_up)
		return true;
	/* The socket is lost. A mount that lives will end the ring, and its requests go on until then. */
	call_admit_interrupts(c);
	return sys(ioctl, fd, HELLO, &h) < 0;
}

static void spin(const struct header *h, uint32_t goal, int64_t until)
{
	while ((int32_t)(h->completed - goal) < 0 && now_us() < until) {
#ifdef __x86_64__
		__builtin_ia32_pause();
#elif defined __aarch64__
		__asm__ volatile("yield");
#endif
	}
}

/* ring_wait returns when ring_next has n completions, or all that will ever come. In the second case the ring is broken. */
void ring_wait(struct call *c, struct ring *r, uint32_t n, int fd)
{
	struct header *h = r->header;
	const struct timespec timeout = {.tv_nsec = CHECK_US * 1000};
	uint32_t goal = r->read + MIN(n, r->submitted - r->read);
	int64_t spin_us = MAX(poll_us, c->spin_us);
	if (spin_us > 0)
		spin(h, goal, now_us() + spin_us);
	for (bool dead = false;;) {
		dead |= h->ended;
		uint32_t seen = h->completed;
		if (dead) {
			r->broken = true;
			r->added = r->submitted = seen;
		}
		if (dead || (int32_t)(seen - goal) >= 0)
			return;
		int64_t now = now_us();
		if (now >= c->next_check) {
			dead = c->next_check && mount_is_dead(c, r, fd);
			c->next_check = now + CHECK_US;
			continue;
		}
		h->wake_at = goal;
		h->waiting = 1;
		sys(futex, &h->completed, FUTEX_WAIT, seen, &timeout);
	}
}

bool ring_next(struct ring *r, struct completion *out)
{
	if (r->header->completed == r->read)
		return false;
	*out = completions(r)[r->read++ % library.entries];
	return true;
}

/* ring_is_intact follows a copy from a region, and reports whether it is good. The mount zeroes the regions of a session
 * whose socket the program has closed, but ends its rings first. */
bool ring_is_intact(struct ring *r)
{
	atomic_thread_fence(memory_order_acquire);
	bool ended = r->header->ended;
	r->broken |= ended;
	return !ended;
}
