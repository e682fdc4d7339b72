/* One read or write. It goes to the mount in pieces, one at a time and in order, so that a file grows without holes and the
 * mount reads ahead. Pieces alternate between two places of the bounce region: the copy of one overlaps the request of another.
 * The system calls move whatever the ring has not. */
#include "core.h"

#include <string.h>

static const char why_buffer[] = "the buffer is not accessible memory";

enum { HURRY_US = 50 }; /* enough for a mount that has to wake up first */

/* A run is a transfer that has a ring. */
struct run {
	struct transfer *t;
	struct call call;
	struct session *session;
	struct ring *ring;
	struct request request; /* the last one */
	bool direct; /* the buffer lies in a region, at base */
	uint64_t base;
	size_t piece;
	int error;
};

/* seek returns the element of iov that holds byte *skip, and makes *skip relative to it. */
static const struct iovec *seek(const struct iovec *iov, size_t *skip)
{
	for (; *skip >= iov->iov_len; iov++)
		*skip -= iov->iov_len;
	return iov;
}

static size_t place(const struct run *r, size_t start) { return start / PIECE % 2 * PIECE + skew(r->t->iov->iov_base); }

/* copy moves len bytes of the piece that begins at start between the program's buffers and the bounce region. */
static bool copy(struct run *r, size_t start, size_t len)
{
	if (r->direct || len == 0)
		return true;
	bool reads = r->t->op == RFS_READ;
	char *bounce = ring_bounce(r->ring, place(r, start), len);
	for (const struct iovec *v = seek(r->t->iov, &start); len > 0; v++, start = 0) {
		size_t n = MIN(len, v->iov_len - start);
		if (n == 0)
			continue;
		char *p = (char *)((uintptr_t)v->iov_base + start);
		if (!is_accessible(p, n, reads)) {
			r->t->why = why_buffer;
			return false;
		}
		memcpy(reads ? p : bounce, reads ? bounce : p, n);
		bounce += n;
		len -= n;
	}
	return true;
}

static size_t piece_len(const struct run *r, size_t start) { return MIN(r->piece, r->t->len - start); }

static void send_piece(struct run *r, size_t start)
{
	struct request *q = &r->request;
	q->offset = (uint64_t)r->t->offset + start;
	q->length = (uint32_t)piece_len(r, start);
	q->at = r->direct ? r->base + start : place(r, start);
	if (!r->direct)
		ring_bounce(r->ring, q->at, q->length);
	ring_add(r->ring, q);
	ring_submit(r->ring, true);
}

/* await_piece returns the bytes that the last request has moved. If it returns 0, t->why or error may say why. */
static size_t await_piece(struct run *r)
{
	struct transfer *t = r->t;
	for (bool rebound = false;; rebound = true) {
		struct completion c;
		ring_wait(&r->call, r->ring, 1, t->file.fd);
		if (!ring_next(r->ring, &c)) {
			t->why = why_ended;
			return 0;
		}
		bool old_mount = t->hurry && c.result == -EOPNOTSUPP; /* it does not know the flag */
		if (!is_refusal(c.result) && !old_mount) {
			r->error = c.result < 0 ? (int)-c.result : 0;
			return (size_t)MIN(MAX(c.result, 0), r->request.length);
		}
		const char *why = binding_refused(r->session, t->file.fd, c.result);
		if (c.result == UNBOUND && !rebound && file_is_unchanged(&t->file))
			why = binding_get(&r->call, r->session, &t->file, &r->request.file);
		if (why) {
			t->why = why;
			return 0;
		}
		ring_add(r->ring, &r->request);
		ring_submit(r->ring, true);
	}
}

static void write_pieces(struct run *r)
{
	struct transfer *t = r->t;
	for (bool ready = copy(r, 0, piece_len(r, 0)); ready && t->by_ring < t->len;) {
		size_t len = piece_len(r, t->by_ring), next = t->by_ring + len;
		send_piece(r, t->by_ring);
		ready = copy(r, next, piece_len(r, next));
		size_t n = await_piece(r);
		t->by_ring += n;
		ready &= n == len;
	}
}

static void read_pieces(struct run *r)
{
	struct transfer *t = r->t;
	send_piece(r, 0);
	for (bool more = true; more;) {
		size_t start = t->by_ring, n = await_piece(r);
		more = n == r->piece && start + n < t->len;
		if (more)
			send_piece(r, start + n);
		if (copy(r, start, n) && ring_is_intact(r->ring)) {
			t->by_ring += n;
			continue;
		}
		if (more)
			await_piece(r);
		t->why = t->why ? t->why : why_ended;
		return;
	}
}

/* move_rest moves what the ring has left by system calls, and returns the count of all bytes or a negative errno. */
static ssize_t move_rest(const struct transfer *t)
{
	size_t done = t->by_ring, skip = done;
	int fd = t->file.fd;
	const struct iovec *v = seek(t->iov, &skip);
	long n = 0;
	if (skip > 0) {
		size_t len = v->iov_len - skip;
		uintptr_t p = (uintptr_t)v++->iov_base + skip;
		n = t->op == RFS_READ ? sys(pread64, fd, p, len, t->offset + done) : sys(pwrite64, fd, p, len, t->offset + done);
		done += (size_t)MAX(n, 0);
		if (n != (long)len || done == t->len)
			return (ssize_t)done;
	}
	long count = t->iov + t->count - v;
	n = t->op == RFS_READ ? sys(preadv, fd, v, count, t->offset + done) : sys(pwritev, fd, v, count, t->offset + done);
	return done > 0 ? (ssize_t)done + MAX(n, 0) : n;
}

/* carry_out returns false if nothing has happened. */
static bool carry_out(struct run *r)
{
	struct transfer *t = r->t;
	bool at_position = t->offset == AT_POSITION;
	if (at_position) { /* this reserves the bytes against all who share the position */
		long end = sys(lseek, t->file.fd, t->len, SEEK_CUR);
		if (end < (long)t->len) {
			t->why = "the file position is too high";
			return false;
		}
		t->offset = end - (long)t->len;
	}
	r->request.op = (uint8_t)t->op;
	if (t->hurry) {
		r->request.flags = HURRY;
		r->call.spin_us = HURRY_US;
	}
	r->request.region = r->ring->bounce.id;
	r->direct = t->count == 1 && session_find_region(r->session, t->iov->iov_base, t->len, &r->request);
	r->base = r->request.at;
	r->piece = r->direct ? MAX_LENGTH : PIECE;
	(t->op == RFS_READ ? read_pieces : write_pieces)(r);
	t->result = t->by_ring > 0 ? (ssize_t)t->by_ring : -r->error;
	if (t->why && !file_is_unchanged(&t->file)) { /* another thread has closed the descriptor */
		t->result = t->by_ring > 0 ? t->result : -EBADF;
		return true;
	}
	if (t->why && !r->error) {
		call_admit_interrupts(&r->call);
		t->result = move_rest(t);
	}
	if (at_position && t->result != (ssize_t)t->len)
		sys(lseek, t->file.fd, MAX(t->result, 0) - (ssize_t)t->len, SEEK_CUR);
	return true;
}

/* transfer carries out t, whose file has passed file_refusal and whose len is not 0. If it returns false, the caller makes the system call. */
bool transfer(struct transfer *t)
{
	struct run r = {.t = t};
	bool done = false;
	call_begin(&r.call);
	if (!(t->why = session_get(&r.call, &t->file, &r.session))) {
		if (!(t->why = binding_get(&r.call, r.session, &t->file, &r.request.file)) && !(t->why = ring_get(&r.call, r.session, &r.ring))) {
			done = carry_out(&r);
			ring_put(r.ring);
		}
		session_put(r.session);
	}
	call_end(&r.call);
	return done;
}
