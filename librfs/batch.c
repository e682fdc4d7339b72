/* rfs_batch. A pass takes the elements of one mount through a ring, each as one request. Those whose binding had ended get a second pass.
 * rfs_pread and rfs_pwrite then carry out what is left: elements that are too long, that the mount refused, or that are on other file systems. */
#include "core.h"

#include <string.h>

/* Until an element has ended, its result is one of these. */
#define WAITING INT64_MIN /* for a pass */
#define STALE (INT64_MIN + 1) /* for a second pass */
#define LEFT (INT64_MIN + 2) /* for a single call */

enum { BLOCK = 4096, BLOCKS = BATCH_BOUNCE / BLOCK, KNOWN = 64, SUBMIT_EVERY = 64, NO_BOUNCE = -1 };

/* A pass remembers what it has found out about a descriptor for an operation. */
struct known {
	int fd, op;
	bool elsewhere; /* the file may be on another mount */
	uint32_t binding; /* 0: the ring does not take it */
};

struct slot {
	struct rfs_io *io;
	int block; /* the first of its blocks in the bounce region, or NO_BOUNCE */
};

struct pass {
	struct call call;
	struct ring *ring;
	int fd; /* a file of the mount */
	int64_t takes; /* WAITING or STALE */
	struct known known[KNOWN];
	struct slot slots[BATCH_ENTRIES]; /* by tag */
	uint16_t free_tags[BATCH_ENTRIES];
	uint32_t free_count;
	bool used[BLOCKS];
};

static size_t blocks(const struct rfs_io *io) { return howmany(skew(io->buf) + io->len, BLOCK); }

/* reserve returns the first of n free blocks in a row, or NO_BOUNCE. The lowest ones are most likely in the processor's cache. */
static int reserve(struct pass *p, size_t n)
{
	bool *end = p->used + BLOCKS;
	for (bool *at = p->used; (at = memchr(at, false, (size_t)(end - at))) && n <= (size_t)(end - at);) {
		bool *taken = memchr(at, true, n);
		if (!taken) {
			memset(at, true, n);
			return (int)(at - p->used);
		}
		at = taken;
	}
	return NO_BOUNCE;
}

static void complete(struct pass *p, const struct completion *c)
{
	struct slot s = p->slots[c->tag % BATCH_ENTRIES];
	struct rfs_io *io = s.io;
	int64_t result = MIN(c->result, (int64_t)io->len);
	if (is_refusal(result)) {
		struct known *k = &p->known[io->fd % KNOWN];
		binding_refused(p->ring->session, io->fd, result);
		k->op = 0;
		result = result == UNBOUND && p->takes == WAITING ? STALE : LEFT;
	} else if (io->op == RFS_READ && result > 0) {
		if (s.block != NO_BOUNCE && is_accessible(io->buf, (size_t)result, true))
			memcpy(io->buf, p->ring->bounce.base + s.block * BLOCK + skew(io->buf), (size_t)result);
		else if (s.block != NO_BOUNCE)
			result = LEFT;
		if (!ring_is_intact(p->ring))
			result = LEFT;
	}
	io->result = result;
	if (s.block != NO_BOUNCE)
		memset(p->used + s.block, false, blocks(io));
	p->free_tags[p->free_count++] = (uint16_t)c->tag;
}

static uint32_t under_way(const struct ring *r) { return r->added - r->read; }

/* reap submits what was added, and completes at least n requests unless the ring breaks. */
static void reap(struct pass *p, uint32_t n, bool last)
{
	struct completion c;
	ring_submit(p->ring, last);
	ring_wait(&p->call, p->ring, n, p->fd);
	while (ring_next(p->ring, &c))
		complete(p, &c);
}

/* make_room waits for a quarter of the requests, so that one wake-up serves many and the mount stays busy. */
static void make_room(struct pass *p) { reap(p, howmany(under_way(p->ring), 4), false); }

static const struct known *look_up(struct pass *p, const struct rfs_io *io)
{
	struct known *k = &p->known[io->fd % KNOWN];
	struct file f;
	if (k->fd == io->fd && k->op == io->op)
		return k;
	*k = (struct known){.fd = io->fd, .op = io->op};
	if (file_look(&f, io->fd) || file_refusal(&f, io->op))
		return k;
	k->elsewhere = f.dev != p->ring->session->dev;
	if (!k->elsewhere && binding_get(&p->call, p->ring->session, &f, &k->binding))
		k->binding = 0;
	return k;
}

/* add puts an element into the ring if it can. Its result is LEFT until it completes. */
static void add(struct pass *p, struct rfs_io *io)
{
	struct ring *r = p->ring;
	const struct known *k = look_up(p, io);
	struct request q = {.op = (uint8_t)io->op, .file = k->binding, .offset = (uint64_t)io->offset, .length = (uint32_t)io->len};
	struct slot s = {io, NO_BOUNCE};
	if (k->elsewhere)
		return;
	io->result = LEFT;
	if (!q.file)
		return;
	if (!session_find_region(r->session, io->buf, io->len, &q)) {
		if (io->len > BATCH_BOUNCE / 2 || (io->op == RFS_WRITE && !is_accessible(io->buf, io->len, false)))
			return;
		while ((s.block = reserve(p, blocks(io))) == NO_BOUNCE && !r->broken)
			make_room(p);
		if (r->broken)
			return;
		q.region = r->bounce.id;
		q.at = (uint64_t)s.block * BLOCK + skew(io->buf);
		char *bounce = ring_bounce(r, q.at, io->len);
		if (io->op == RFS_WRITE)
			memcpy(bounce, io->buf, io->len);
	}
	q.tag = p->free_tags[--p->free_count];
	p->slots[q.tag] = s;
	ring_add(r, &q);
}

static void run_pass(struct pass *p, struct rfs_io *io, const struct rfs_io *end)
{
	struct ring *r = p->ring;
	while (p->free_count < BATCH_ENTRIES) {
		p->free_tags[p->free_count] = (uint16_t)p->free_count;
		p->free_count++;
	}
	for (; io < end && !r->broken; io++) {
		if (io->result != p->takes)
			continue;
		if (p->free_count == 0)
			make_room(p);
		else if (r->added - r->submitted >= SUBMIT_EVERY)
			ring_submit(r, false);
		if (!r->broken)
			add(p, io);
	}
	/* Copies from the bounce region overlap the requests that are still under way. */
	while (under_way(r) > 0)
		reap(p, memchr(p->used, true, BLOCKS) ? howmany(under_way(r), 2) : under_way(r), true);
}

/* begin_pass makes a pass for the mount of the first element, with the elements that have its result. */
static void begin_pass(struct rfs_io *first, const struct rfs_io *end)
{
	struct file f;
	struct session *s;
	struct call c;
	struct ring *r;
	if (file_look(&f, first->fd))
		return;
	call_begin(&c);
	if (!session_get(&c, &f, &s)) {
		if (!ring_get(&c, s, &r)) {
			run_pass(&(struct pass){.call = c, .ring = r, .fd = f.fd, .takes = first->result}, first, end);
			ring_put(r);
		}
		session_put(s);
	}
	call_end(&c);
}

static int64_t carry_out_alone(const struct rfs_io *io)
{
	if (io->op != RFS_READ && io->op != RFS_WRITE)
		return -EINVAL;
	ssize_t n = io->op == RFS_READ ? rfs_pread(io->fd, io->buf, io->len, io->offset) : rfs_pwrite(io->fd, io->buf, io->len, io->offset);
	return n < 0 ? -errno : n;
}

EXPORT size_t rfs_batch(struct rfs_io *ios, size_t n)
{
	size_t failed = 0;
	int saved = errno;
	pthread_testcancel();
	for (size_t i = 0; i < n; i++) {
		struct rfs_io *io = &ios[i];
		bool fits = io->fd >= 0 && (io->op == RFS_READ || io->op == RFS_WRITE) && io->len <= MAX_LENGTH && is_range(io->len, io->offset);
		io->result = fits ? WAITING : LEFT;
	}
	for (size_t i = 0; i < n; i++) {
		struct rfs_io *io = &ios[i];
		if (io->result == WAITING)
			begin_pass(io, ios + n);
		if (io->result == STALE)
			begin_pass(io, ios + n);
		if (io->result <= LEFT)
			io->result = carry_out_alone(io);
		failed += io->result < 0;
	}
	errno = saved;
	return failed;
}
