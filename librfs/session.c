/* A session's socket, and the orders that go through it. */
#include "core.h"

#include <poll.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/un.h>

const char why_ended[] = "the mount has ended, or the program has closed the library's descriptors";
const char why_limit[] = "the user has reached the mount's limit (mount options rings and ring_memory)";
const char why_resources[] = "the process is out of descriptors or memory (ulimit -n, ulimit -v)";

static void close_all(int fds[2])
{
	for (int i = 0; i < 2; i++)
		if (fds[i] >= 0)
			sys(close, fds[i]);
}

/* receive reads an answer, and the descriptors that it carries. Missing ones are -1. */
static const char *receive(int socket, struct answer *a, int fds[2])
{
	union {
		struct cmsghdr header;
		char bytes[CMSG_SPACE(2 * sizeof(int))];
	} control = {0};
	struct iovec iov = {a, sizeof *a};
	struct msghdr m = {.msg_iov = &iov, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
	long n;
	do
		n = sys(recvmsg, socket, &m, MSG_CMSG_CLOEXEC);
	while (n == -EINTR);
	if (control.header.cmsg_level == SOL_SOCKET && control.header.cmsg_type == SCM_RIGHTS)
		memcpy(fds, control.bytes + CMSG_LEN(0), MIN(control.header.cmsg_len - CMSG_LEN(0), 2 * sizeof(int)));
	if (n != sizeof *a)
		return why_ended;
	if (a->error == 0)
		return NULL;
	return a->error == EDQUOT ? why_limit : a->error == EACCES ? "the mount serves only its own user" : "the mount is out of descriptors or memory";
}

static const char *greet(struct session *s, int socket, const struct hello *h)
{
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	struct ucred peer;
	socklen_t len = sizeof peer;
	struct answer a = {0};
	int fds[2] = {-1, -1};
	memcpy(address.sun_path + 1, h->name, h->name_len);
	if (sys(connect, socket, &address, offsetof(struct sockaddr_un, sun_path) + 1 + h->name_len) != 0)
		return "the mount's socket is out of reach, as from another network namespace";
	const char *why = receive(socket, &a, fds);
	close_all(fds);
	s->token = a.token;
	s->trusted = sys(getsockopt, socket, SOL_SOCKET, SO_PEERCRED, &peer, &len) == 0 && (peer.uid == 0 || peer.uid == geteuid());
	return why;
}

/* session_open connects to the mount of a file of rfs. */
const char *session_open(const struct file *f, struct session **out)
{
	struct hello h = {0};
	long result = sys(ioctl, f->fd, HELLO, &h);
	if (result == -EOPNOTSUPP)
		return "the mount has no rings (mount option noring)";
	if (result == -ENOTCONN || result == -ECONNABORTED)
		return why_ended;
	if (result < 0 || h.version < VERSION || h.name_len > sizeof h.name)
		return "the mount is of a release without rings";
	struct session *s = map(sizeof *s, -1, MADV_DONTFORK);
	if (!s)
		return why_resources;
	sys(madvise, s, sizeof *s, MADV_NOHUGEPAGE); /* most of it stays untouched */
	s->dev = f->dev;
	s->users = 1;
	const char *why = why_resources;
	int socket = (int)sys(socket, AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
	if (socket >= 0 && (s->socket = own_adopt(socket))) {
		why = greet(s, own_hold(s->socket), &h);
		own_release(s->socket);
	}
	if (why)
		session_close(s);
	else
		*out = s;
	return why;
}

/* session_close frees a session that nobody uses. The regions of rfs_alloc stay mapped. */
void session_close(struct session *s)
{
	for (struct ring *r = s->idle; r; r = r->next_idle)
		ring_unmap(r);
	if (s->socket)
		own_close(s->socket);
	sys(munmap, s, sizeof *s);
}

/* session_is_over reports whether the mount has hung up, or the socket is lost. It then retires the session. */
bool session_is_over(struct session *s)
{
	struct pollfd p = {.fd = own_hold(s->socket)};
	struct timespec no_wait = {0};
	bool over = p.fd < 0 || sys(ppoll, &p, 1, &no_wait) > 0;
	own_release(s->socket);
	if (over)
		session_retire(s);
	return over;
}

static const char *order(struct session *s, struct order o, struct answer *a, int fds[2])
{
	fds[0] = fds[1] = -1;
	pthread_mutex_lock(&s->ordering);
	int socket = own_hold(s->socket);
	const char *why = socket >= 0 && sys(sendto, socket, &o, sizeof o, MSG_NOSIGNAL) == sizeof o ? receive(socket, a, fds) : why_ended;
	own_release(s->socket);
	pthread_mutex_unlock(&s->ordering);
	if (why == why_ended)
		session_retire(s);
	return why;
}

/* session_share orders a ring or a region. The caller closes fds: the memfd, and a ring's eventfd. */
const char *session_share(struct session *s, int kind, uint64_t size, uint32_t *id, int fds[2])
{
	struct answer a = {0};
	const char *why = order(s, (struct order){.kind = (uint32_t)kind, .size = size}, &a, fds);
	if (!why && fds[kind == NEW_RING] < 0) { /* the kernel has dropped it */
		session_free(s, a.id);
		why = why_resources;
	}
	if (why)
		close_all(fds);
	else
		*id = a.id;
	return why;
}

/* session_free gives a ring or a region back. It ignores 0. */
void session_free(struct session *s, uint32_t id)
{
	struct answer a = {0};
	int fds[2];
	if (id) {
		order(s, (struct order){.kind = FREE, .id = id}, &a, fds);
		close_all(fds);
	}
}

/* session_find_region reports whether a buffer lies in a region of rfs_alloc, and then puts its place into q. */
bool session_find_region(struct session *s, const void *p, size_t len, struct request *q)
{
	bool found = false;
	if (s->region_count == 0)
		return false;
	pthread_mutex_lock(&process()->mu);
	for (const struct region *r = s->regions, *end = r + s->region_count; r < end && !found; r++) {
		size_t at = (uintptr_t)p - (uintptr_t)r->base;
		if ((found = at < r->size && len <= r->size - at)) {
			q->region = r->id;
			q->at = at;
		}
	}
	pthread_mutex_unlock(&process()->mu);
	return found;
}
