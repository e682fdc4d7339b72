/* The core of librfs and of the preload library: the program's end of the ring (internal/mountapi/ring/doc.go).
 *
 *   process ---- mount (a device) ---- session ---- rings, each with a bounce region; a call borrows one
 *           \--- own descriptors               \--- bindings, by descriptor
 *                                               \-- regions of rfs_alloc
 *
 * Three rules make the core safe in any program:
 *
 *   - A call blocks all signals, so a handler runs before it or after it, as with a system call on rfs. No handler finds a lock
 *     held or a ring in use, and none can jump away from a request under way.
 *   - The core calls the kernel directly. It uses no malloc, no cancellation point and no function that a preload library takes.
 *   - The kernel wipes struct process in the child of any fork, which then starts anew.
 *
 * A function that returns const char * returns NULL, or the reason why the caller has to use the system call. */
#ifndef CORE_H
#define CORE_H

#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <sys/param.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include "protocol.h"
#include "rfs.h"

_Static_assert(sizeof(long) == 8, "librfs needs a 64-bit machine");

#define EXPORT __attribute__((visibility("default")))

/* sys makes a system call, and returns its result or a negative errno. */
#define sys(...) sys_(__VA_ARGS__, 0, 0, 0, 0, 0, 0, 0)
#define sys_(name, a, b, c, d, e, f, ...) sys_result(syscall(SYS_##name, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e), (long)(f)))
static inline long sys_result(long result) { return result == -1 ? -errno : result; }

enum {
	PIECE = 1 << 20, /* the longest request through a bounce region; FUSE divides calls in the same way */
	MAX_CALL = 0x7ffff000, /* Linux moves no more in one call */
	BATCH_ENTRIES = 256, /* the rings of librfs */
	BATCH_BOUNCE = 8 << 20,
	MAX_MOUNTS = 32,
	MAX_RINGS = 128, /* of a session */
	MAX_REGIONS = 1024,
	MAX_OWN = 512,
	BINDINGS = 1 << 18,
};

/* Each library defines its settings. */
extern const struct library {
	int mark; /* of its own descriptors */
	uint32_t entries; /* of a ring */
	size_t bounce; /* bytes of a bounce region; more than two pieces and a skew */
} library;

/* call.c: what a call needs from the kernel */

struct call {
	uint64_t blocked; /* the program's signal mask */
	int64_t next_check; /* when a wait looks for signals and for the mount's death; 0 before the first wait */
	int64_t spin_us; /* a wait spins at least so long before it sleeps */
};

void call_begin(struct call *c);
void call_end(const struct call *c);
void call_admit_interrupts(const struct call *c);
void call_admit_pending(const struct call *c);
bool is_accessible(const void *p, size_t len, bool to_write);
void *map(size_t size, int memfd, int advice);
size_t whole_pages(size_t size);
int64_t now_us(void);

/* file.c: what a descriptor is */

struct file {
	int fd, flags;
	uint32_t mode, block_size;
	uint64_t dev, ino;
};

extern const char why_foreign[];

const char *file_identify(struct file *f, int fd);
const char *file_look(struct file *f, int fd);
const char *file_refusal(const struct file *f, int op);
bool file_is_unchanged(const struct file *f);
bool device_is_rfs(uint64_t dev);

/* own.c: the library's descriptors */

struct own {
	_Atomic int fd; /* 0: the slot is free; -1: the program has closed the descriptor */
	_Atomic int users;
};

extern __attribute__((visibility("hidden"))) _Atomic int own_lowest; /* no own descriptor has a lower number */

struct own *own_adopt(int fd);
int own_hold(struct own *o);
void own_release(struct own *o);
void own_close(struct own *o);
void own_yield(int fd);

/* session.c: the connection to a mount */

struct binding {
	/* Each word has half of the inode number above the binding's number. A session uses no number twice, so two words with the same one belong together. */
	_Atomic uint64_t high, low;
	_Atomic int rest; /* so many calls skip the ring, because the mount has answered one with refusal */
	_Atomic int refusal;
};

struct region {
	char *base;
	size_t size;
	uint32_t id;
};

struct ring {
	struct session *session; /* NULL: the slot is free */
	struct ring *next_idle;
	struct header *header;
	struct own *bell;
	struct region bounce;
	size_t touched; /* bytes at the start of bounce that have pages */
	uint32_t id, added, submitted, read;
	bool broken; /* it takes no more requests */
};

struct session {
	uint64_t dev;
	struct token token;
	struct own *socket;
	_Atomic bool trusted; /* the socket's other end is known to be the mount, or a process that can read our memory anyway */
	pthread_mutex_t ordering; /* one order at a time */

	/* process.mu guards these. */
	int users; /* calls, and one more while it is the mount's session */
	struct ring *idle;
	int64_t full_until; /* the mount has refused a ring, and is not asked again before */
	const char *_Atomic why_full;
	_Atomic int region_count;
	struct ring rings[MAX_RINGS];
	struct region regions[MAX_REGIONS];

	struct binding bindings[BINDINGS]; /* by descriptor; only the pages in use cost memory */
};

extern const char why_ended[], why_limit[], why_resources[];

const char *session_open(const struct file *f, struct session **out);
void session_close(struct session *s);
bool session_is_over(struct session *s);
const char *session_share(struct session *s, int kind, uint64_t size, uint32_t *id, int fds[2]);
void session_free(struct session *s, uint32_t id);
bool session_find_region(struct session *s, const void *p, size_t len, struct request *q);

/* binding.c: the numbers of open files */

extern const char why_cached[];

const char *binding_get(const struct call *c, struct session *s, const struct file *f, uint32_t *id);
const char *binding_refused(struct session *s, int fd, int64_t result);

/* is_refusal reports whether a result tells the program to bind again or to use the system call. */
static inline bool is_refusal(int64_t result) { return result <= UNBOUND || result == -EBADF; }

/* process.c: the mounts that the process knows */

enum { RETRY_US = 5000000 }; /* how long a refusal is remembered */

struct mount {
	uint64_t dev;
	struct session *session;
	const char *why; /* the mount takes no calls */
	int64_t until; /* the end of why, and of what is known about a mount without a session */
};

struct process {
	_Atomic int pid; /* of the sessions' owner; a child of vfork has another */
	_Atomic uint64_t moved[2][2]; /* the preload library counts bytes here, by way and operation */
	struct own own[MAX_OWN];

	pthread_mutex_t mu; /* nobody waits for a mount under it */
	struct mount mounts[MAX_MOUNTS];
};

struct process *process(void);
bool process_is_ours(void);
bool mount_is_rfs(uint64_t dev);
void mount_refuse(uint64_t dev, const char *why);
const char *session_get(const struct call *c, const struct file *f, struct session **out);
struct session *session_find(uint64_t dev);
void session_put(struct session *s);
void session_retire(struct session *s);

/* ring.c: requests and completions */

const char *ring_get(const struct call *c, struct session *s, struct ring **out);
void ring_put(struct ring *r);
void ring_unmap(struct ring *r);
char *ring_bounce(struct ring *r, size_t at, size_t len);
void ring_add(struct ring *r, const struct request *q);
void ring_submit(struct ring *r, bool last);
void ring_wait(struct call *c, struct ring *r, uint32_t n, int fd);
bool ring_next(struct ring *r, struct completion *out);
bool ring_is_intact(struct ring *r);

/* skew returns how far into a page of the bounce region the bytes of a buffer begin. AMD's Zen 3 copies 15 times slower to an address that
 * lies 1 to 31 bytes further into its page than the source, and the large buffers of malloc begin 16 bytes into one.
 * The skew avoids that distance for the library's copy, and for the mount's copy from whole pages. */
static inline size_t skew(const void *buf) { return (uintptr_t)buf % 64 ? 64 + (uintptr_t)buf % 64 : 0; }

/* transfer.c: one read or write */

enum { AT_POSITION = -1 };

struct transfer {
	struct file file;
	int op;
	const struct iovec *iov;
	int count;
	size_t len; /* the sum of iov; at most MAX_CALL */
	int64_t offset; /* or AT_POSITION */
	bool hurry; /* it is one of many short calls: see HURRY */

	ssize_t result; /* bytes, or a negative errno */
	size_t by_ring; /* the bytes of result that took the ring */
	const char *why; /* the others did not */
};

bool transfer(struct transfer *t);

/* is_range is false for calls that move nothing, or for which the kernel has an error. */
static inline bool is_range(size_t len, int64_t offset) { return len > 0 && offset >= 0 && len <= (uint64_t)(INT64_MAX - offset); }

#endif
