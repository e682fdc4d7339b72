/* rfs_pread, rfs_pwrite and rfs_why. */
#include "core.h"

#include <fcntl.h>
#include <sys/stat.h>

const struct library library = {.mark = 33, .entries = BATCH_ENTRIES, .bounce = BATCH_BOUNCE};

static ssize_t move(int fd, int op, void *buf, size_t len, int64_t offset)
{
	struct iovec v = {buf, MIN(len, MAX_CALL)};
	struct transfer t = {.op = op, .iov = &v, .count = 1, .len = v.iov_len, .offset = offset};
	int saved = errno;
	pthread_testcancel();
	bool done = is_range(len, offset) && !file_look(&t.file, fd) && !file_refusal(&t.file, op) && transfer(&t);
	errno = done && t.result < 0 ? (int)-t.result : saved;
	if (done)
		return MAX(t.result, -1);
	return op == RFS_READ ? pread(fd, buf, len, offset) : pwrite(fd, buf, len, offset);
}

EXPORT ssize_t rfs_pread(int fd, void *buf, size_t len, int64_t offset) { return move(fd, RFS_READ, buf, len, offset); }

EXPORT ssize_t rfs_pwrite(int fd, const void *buf, size_t len, int64_t offset) { return move(fd, RFS_WRITE, (void *)buf, len, offset); }

/* probe sends a request without bytes, which the mount refuses if it would refuse others. */
static const char *probe(struct call *c, struct ring *r, const struct file *f, int op)
{
	struct request q = {.op = (uint8_t)op, .region = r->bounce.id};
	struct completion done = {.result = UNBOUND};
	const char *why = NULL;
	for (int tries = 0; tries < 2 && done.result == UNBOUND; tries++) {
		if ((why = binding_get(c, r->session, f, &q.file)))
			return why;
		ring_add(r, &q);
		ring_submit(r, true);
		ring_wait(c, r, 1, f->fd);
		if (!ring_next(r, &done))
			return why_ended;
		why = is_refusal(done.result) ? binding_refused(r->session, f->fd, done.result) : NULL;
	}
	return why;
}

static const char *ask_mount(const struct file *f, int op)
{
	struct call c;
	struct session *s;
	struct ring *r;
	call_begin(&c);
	const char *why = session_get(&c, f, &s);
	if (!why) {
		if (!(why = ring_get(&c, s, &r))) {
			why = S_ISDIR(f->mode) ? NULL : probe(&c, r, f, op);
			ring_put(r);
		}
		session_put(s);
	}
	call_end(&c);
	return why;
}

EXPORT const char *rfs_why(int fd)
{
	struct file f;
	int saved = errno;
	const char *why = file_look(&f, fd);
	if (!why) {
		int op = (f.flags & O_ACCMODE) == O_RDONLY ? RFS_READ : RFS_WRITE;
		if ((why = ask_mount(&f, op)) == why_ended) /* the second time it has a new session */
			why = ask_mount(&f, op);
		if (!why && !S_ISDIR(f.mode))
			why = file_refusal(&f, op);
	}
	errno = saved;
	return why;
}
