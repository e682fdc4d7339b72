/* The numbers by which requests name open files. */
#include "core.h"

/* A refusal by the mount costs a copy and a round trip, and usually lasts. So many calls do not try again. */
enum { REST = 64 };

const char why_cached[] = "the kernel answers from its page cache";

static const char *explain(int64_t refusal)
{
	switch (refusal) {
	case MAPPED:
		return "the file is mapped for writing, or in the page cache (mount option cache=page)";
	case PRIVILEGED:
		return "the file has set-ID bits or capabilities";
	case CACHED:
		return why_cached;
	case -EOPNOTSUPP:
		return "the mount is of an earlier release";
	case UNBOUND:
	case -EBADF:
		return "other descriptors of the file keep being closed";
	default:
		return "the mount has refused the request";
	}
}

static const char *bind_file(const struct call *c, struct session *s, const struct file *f, uint32_t *id)
{
	if (session_is_over(s)) /* the device may belong to another file system by now */
		return why_ended;
	call_admit_interrupts(c);
	long n = sys(ioctl, f->fd, BIND, &s->token);
	if (n == -EPERM) {
		const char *why = "the process is outside the mount's pid namespace";
		mount_refuse(f->dev, why);
		return why;
	}
	if (n == -EOPNOTSUPP)
		return "with the mount option localflock, only files above 128 KiB that are open for reading take the ring";
	if (n == -ENOKEY || n == -EOVERFLOW)
		session_retire(s);
	if (n <= 0 || !file_is_unchanged(f))
		return "the mount could not bind the file";
	s->trusted = true;
	*id = (uint32_t)n;
	return NULL;
}

/* binding_get returns the number of an open file. The mount may have ended it: then a request gets UNBOUND. */
const char *binding_get(const struct call *c, struct session *s, const struct file *f, uint32_t *id)
{
	if (f->fd >= BINDINGS)
		return "the descriptor's number is above 262143";
	struct binding *b = &s->bindings[f->fd];
	uint64_t high = f->ino >> 32 << 32, low = f->ino << 32, seen = b->high;
	*id = (uint32_t)seen;
	if (*id && seen == (high | *id) && b->low == (low | *id))
		return b->rest > 0 && b->rest-- > 0 ? explain(b->refusal) : NULL;
	const char *why = bind_file(c, s, f, id);
	if (!why) {
		b->rest = 0;
		b->high = high | *id;
		b->low = low | *id;
	}
	return why;
}

/* binding_refused takes note of a result for which is_refusal holds. */
const char *binding_refused(struct session *s, int fd, int64_t result)
{
	struct binding *b = &s->bindings[fd];
	if (result == UNBOUND || result == -EBADF) {
		b->high = 0;
	} else {
		b->refusal = (int)result;
		b->rest = REST;
	}
	return explain(result);
}
