/* The mounts that the process knows, and the life of their sessions. */
#include "core.h"

#include <sys/mman.h>

static struct process *_Atomic the_process;

/* process returns NULL if memory is short. After one success it never does. */
struct process *process(void)
{
	struct process *p = the_process, *none = NULL;
	if (p)
		return p;
	p = map(sizeof *p, -1, MADV_WIPEONFORK); /* zeros are an unlocked mutex */
	if (p && !atomic_compare_exchange_strong(&the_process, &none, p))
		sys(munmap, p, sizeof *p);
	return the_process;
}

/* process_is_ours is false in a child that shares its parent's memory, and so sees sessions that it must not use. */
bool process_is_ours(void)
{
	const struct process *p = process();
	return p && (p->pid == 0 || p->pid == getpid());
}

/* find returns the entry of a device, or NULL. mu is held. */
static struct mount *find(struct process *p, uint64_t dev)
{
	for (struct mount *m = p->mounts; m < p->mounts + MAX_MOUNTS && m->until; m++)
		if (m->dev == dev)
			return m;
	return NULL;
}

/* note records what is known about a device, in place of the oldest entry without a session if it is new. mu is held. */
static struct mount *note(struct process *p, uint64_t dev, const char *why)
{
	struct mount *m = find(p, dev);
	if (!m)
		for (struct mount *old = p->mounts; old < p->mounts + MAX_MOUNTS; old++)
			if (!old->session && (!m || old->until < m->until))
				m = old;
	if (m)
		*m = (struct mount){.dev = dev, .session = m->session, .why = why, .until = now_us() + RETRY_US};
	return m;
}

/* mount_refuse keeps calls from a mount for a while. Devices get new mounts, and limits leave room again. */
void mount_refuse(uint64_t dev, const char *why)
{
	struct process *p = process();
	pthread_mutex_lock(&p->mu);
	note(p, dev, why);
	pthread_mutex_unlock(&p->mu);
}

/* mount_is_rfs is device_is_rfs with a cache. */
bool mount_is_rfs(uint64_t dev)
{
	struct process *p = process();
	if (!p)
		return false;
	pthread_mutex_lock(&p->mu);
	const struct mount *m = find(p, dev);
	bool known = m && (m->session || now_us() < m->until), is_rfs = known && m->why != why_foreign;
	pthread_mutex_unlock(&p->mu);
	if (!known) {
		is_rfs = device_is_rfs(dev);
		mount_refuse(dev, is_rfs ? NULL : why_foreign);
	}
	return is_rfs;
}

static const char *connect_mount(struct process *p, const struct file *f, struct session **out)
{
	struct session *s = NULL;
	const char *why = device_is_rfs(f->dev) ? session_open(f, &s) : why_foreign;
	pthread_mutex_lock(&p->mu);
	struct mount *m = note(p, f->dev, why);
	if (m && s && !m->session) { /* else another thread was faster */
		p->pid = getpid();
		m->session = s;
		s = NULL;
	}
	if (m && m->session) {
		m->why = NULL;
		*out = m->session;
		m->session->users++;
	}
	pthread_mutex_unlock(&p->mu);
	if (s)
		session_close(s);
	return *out ? NULL : why ? why : "the process uses more than 32 mounts of rfs";
}

/* session_get returns the session of a file's mount. session_put follows. */
const char *session_get(const struct call *c, const struct file *f, struct session **out)
{
	struct process *p = process();
	*out = NULL;
	if (!process_is_ours())
		return p ? "the process shares its memory with another (vfork)" : why_resources;
	pthread_mutex_lock(&p->mu);
	const struct mount *m = find(p, f->dev);
	const char *why = m && m->why && now_us() < m->until ? m->why : NULL;
	if (!why && m && m->session) {
		*out = m->session;
		m->session->users++;
	}
	pthread_mutex_unlock(&p->mu);
	if (why || *out)
		return why;
	call_admit_interrupts(c);
	return connect_mount(p, f, out);
}

/* session_find is session_get for a session that exists. */
struct session *session_find(uint64_t dev)
{
	struct process *p = process();
	if (!process_is_ours())
		return NULL;
	pthread_mutex_lock(&p->mu);
	const struct mount *m = find(p, dev);
	struct session *s = m ? m->session : NULL;
	if (s)
		s->users++;
	pthread_mutex_unlock(&p->mu);
	return s;
}

void session_put(struct session *s)
{
	struct process *p = process();
	pthread_mutex_lock(&p->mu);
	bool last = --s->users == 0;
	pthread_mutex_unlock(&p->mu);
	if (last)
		session_close(s);
}

/* session_retire makes the next call connect again. The caller still has to put s. */
void session_retire(struct session *s)
{
	struct process *p = process();
	pthread_mutex_lock(&p->mu);
	struct mount *m = find(p, s->dev);
	if (m && m->session == s) {
		m->session = NULL;
		s->users--;
	}
	pthread_mutex_unlock(&p->mu);
}
