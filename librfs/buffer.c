/* rfs_alloc and rfs_free. A private page before each buffer holds its size, since the buffer outlives its session and a fork. */
#include "core.h"

#include <sys/mman.h>
#include <sys/stat.h>

struct label {
	size_t size;
	uint64_t dev; /* of the mount that shares the buffer; 0 for plain memory */
};

static struct label *label_of(void *buf) { return (struct label *)((char *)buf - getpagesize()); }

static bool add_region(struct session *s, struct region r)
{
	pthread_mutex_lock(&process()->mu);
	bool fits = s->region_count < MAX_REGIONS;
	if (fits)
		s->regions[s->region_count++] = r;
	pthread_mutex_unlock(&process()->mu);
	return fits;
}

/* remove_region returns the region's number, or 0 if the session does not have it. */
static uint32_t remove_region(struct session *s, const char *base)
{
	uint32_t id = 0;
	pthread_mutex_lock(&process()->mu);
	for (int i = 0; i < s->region_count && !id; i++)
		if (s->regions[i].base == base) {
			id = s->regions[i].id;
			s->regions[i] = s->regions[--s->region_count];
		}
	pthread_mutex_unlock(&process()->mu);
	return id;
}

/* share puts a region in the place of a buffer, if it can. It returns why_resources only if that has cost the buffer its mapping. */
static const char *share(const struct call *c, struct session *s, const struct file *f, struct region r)
{
	int fds[2];
	uint32_t file;
	/* In another network namespace a stranger could hold the socket's name, and would see the buffer. A binding proves the mount. */
	if (!s->trusted && S_ISREG(f->mode))
		binding_get(c, s, f, &file);
	if (!s->trusted)
		return NULL;
	call_admit_interrupts(c);
	const char *why = session_share(s, NEW_REGION, r.size, &r.id, fds);
	if (why)
		return why == why_ended ? why : NULL;
	bool listed = add_region(s, r);
	/* The program touches the pages first, so that they count for its cgroup and lie on its NUMA node. */
	if (listed && sys(mmap, r.base, r.size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED | MAP_POPULATE, fds[0], 0) < 0)
		why = why_resources;
	sys(close, fds[0]);
	if (listed)
		label_of(r.base)->dev = f->dev;
	else
		session_free(s, r.id);
	return why;
}

static const char *try_to_share(const struct file *f, struct region r)
{
	struct call c;
	struct session *s;
	const char *why = NULL;
	call_begin(&c);
	if (!session_get(&c, f, &s)) {
		why = share(&c, s, f, r);
		session_put(s);
	}
	call_end(&c);
	return why;
}

EXPORT void *rfs_alloc(int fd, size_t size)
{
	size_t page = (size_t)getpagesize();
	struct region r = {.size = whole_pages(MAX(size, 1))};
	struct file f;
	int saved = errno;
	const char *why = NULL;
	char *start = size < PTRDIFF_MAX ? map(page + r.size, -1, MADV_NORMAL) : NULL;
	if (!start) {
		errno = ENOMEM;
		return NULL;
	}
	r.base = start + page;
	label_of(r.base)->size = r.size;
	if (!file_look(&f, fd) && (why = try_to_share(&f, r)) == why_ended) /* the second time it has a new session */
		why = try_to_share(&f, r);
	if (why == why_resources) {
		rfs_free(r.base);
		errno = ENOMEM;
		return NULL;
	}
	errno = saved;
	return r.base;
}

EXPORT void rfs_free(void *buf)
{
	if (!buf)
		return;
	const struct label *l = label_of(buf);
	int saved = errno;
	if (l->dev) {
		struct call c;
		call_begin(&c);
		struct session *s = session_find(l->dev);
		if (s) {
			call_admit_interrupts(&c);
			session_free(s, remove_region(s, buf));
			session_put(s);
		}
		call_end(&c);
	}
	sys(munmap, l, (size_t)getpagesize() + l->size);
	errno = saved;
}
