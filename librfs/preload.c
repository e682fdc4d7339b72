/* The functions of libc that librfs-preload.so takes.
 *
 * Long calls go straight to libc: the ring would copy their bytes once, as FUSE does, but into the cache of another processor.
 * Short calls take the way that wins the race (race.h). A table has a hint for each descriptor. It only saves work: a wrong hint
 * sends a call through FUSE, or makes the library look at the descriptor in vain.
 *
 *   0 ... WARM   the short calls so far, which went to libc without a look; close, dup2 and a long vector start it again
 *   IN_RACE      the file may be on rfs
 *   TO_LIBC      the file is not for the ring */
#include "preload.h"
#include "race.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdio_ext.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

const struct library library = {.mark = 32, .entries = 1, .bounce = 2 * PIECE + (64 << 10)}; /* whole pages, also where they have 64 KiB */

enum { WARM = 250, IN_RACE, TO_LIBC };
enum { SHORT_CALL = 32 << 10 };

static _Thread_local struct race race __attribute__((tls_model("initial-exec"))); /* other models may call malloc */
static _Atomic uint8_t hints[BINDINGS];
static bool eager;
static _Atomic bool started;
static _Atomic bool looks_late; /* early_refusal comes before a look; false before the start */

#define FUNCTIONS(X) X(read) X(write) X(pread) X(pwrite) X(readv) X(writev) X(preadv) X(pwritev) X(preadv2) X(pwritev2) \
	X(close) X(dup2) X(dup3) X(fopen) X(fdopen) X(fclose) X(_exit)
#define DECLARE(name) __typeof__(name) *name;
#define RESOLVE(name) libc.name = (__typeof__(name) *)dlsym(RTLD_NEXT, #name);

static struct {
	FUNCTIONS(DECLARE)
} libc;

static bool is_set(const char *name)
{
	const char *value = secure_getenv(name);
	return value && *value && strcmp(value, "0") != 0;
}

static __attribute__((noinline)) void set_up(void)
{
	int saved = errno;
	FUNCTIONS(RESOLVE)
	debug = is_set("RFS_PRELOAD_DEBUG");
	eager = is_set("RFS_PRELOAD_EAGER");
	looks_late = !eager && !debug;
	started = true;
	errno = saved;
}

/* The constructors of other libraries may call us before ours has run. */
__attribute__((constructor)) static void start(void)
{
	if (!started)
		set_up();
}

static unsigned hint(int fd) { return (unsigned)fd < BINDINGS ? atomic_load_explicit(&hints[fd], memory_order_relaxed) : 0; }

static void set_hint(int fd, unsigned value)
{
	if ((unsigned)fd < BINDINGS && hint(fd) != value)
		atomic_store_explicit(&hints[fd], (uint8_t)value, memory_order_relaxed);
}

bool file_is_on_rfs(const struct file *f)
{
	struct call c;
	if (!may_be_rfs(f))
		return false;
	call_begin(&c);
	bool is_rfs = mount_is_rfs(f->dev);
	call_end(&c);
	return is_rfs;
}

static bool may_take_ring(const struct file *f) { return S_ISREG(f->mode) && may_be_rfs(f); }

static __attribute__((noinline)) void end_warm_up(int fd)
{
	struct file f;
	int saved = errno;
	set_hint(fd, !file_identify(&f, fd) && may_take_ring(&f) ? IN_RACE : TO_LIBC);
	errno = saved;
}

static __attribute__((noinline)) void end_leg(void) { race_end_leg(&race, now_us()); }

static const char why_long[] = "calls that move more than 32 KiB are no faster by ring";

/* early_refusal counts a call, and says why it is better left to the kernel. */
static inline const char *early_refusal(int fd, size_t len)
{
	static const char why_first[] = "the ring pays only after the first calls";
	if (len > SHORT_CALL)
		return why_long;
	unsigned now = hint(fd);
	if (now == TO_LIBC)
		return why_cached; /* only files of rfs are explained */
	if (now != IN_RACE) {
		if (now == WARM)
			end_warm_up(fd);
		else
			set_hint(fd, now + 1);
		return why_first;
	}
	if (++race.calls >= LEG)
		end_leg();
	if (race_is_on_ring(&race))
		return NULL;
	return race.losses ? "the ring was no faster: it needs a spare processor, and a mount that answers from memory" : why_first;
}

/* measure sums the lengths of a vector. It returns false if the kernel would cut the call short, or refuse it. */
static bool measure(struct transfer *t, bool is_vector)
{
	if (is_vector && (t->count < 1 || t->count > IOV_MAX || !is_accessible(t->iov, (size_t)t->count * sizeof *t->iov, false)))
		return false;
	for (int i = 0; i < t->count; i++)
		if (t->iov[i].iov_len > MAX_CALL || (t->len += t->iov[i].iov_len) > MAX_CALL)
			return false;
	return is_range(t->len, t->offset == AT_POSITION ? 0 : t->offset);
}

/* try_ring returns false if libc has to make the call. */
static bool try_ring(int fd, struct transfer *t, bool is_vector)
{
	if ((t->why = file_look(&t->file, fd)) || !may_take_ring(&t->file)) {
		set_hint(fd, debug ? 0 : TO_LIBC); /* the counts need each call */
		return false;
	}
	if ((t->why = file_refusal(&t->file, t->op))) {
		set_hint(fd, 0);
		return false;
	}
	if (!measure(t, is_vector))
		return false;
	t->hurry = !eager;
	if (t->hurry && t->len > SHORT_CALL) {
		if (is_vector)
			set_hint(fd, 0);
		t->why = why_long;
		return false;
	}
	if (t->hurry && debug && (t->why = early_refusal(fd, t->len)))
		return false;
	pthread_testcancel();
	bool done = transfer(t);
	if (t->why == why_cached || (t->why == why_foreign && !debug))
		set_hint(fd, TO_LIBC);
	return done;
}

/* take returns true if it has carried out a call, with its result and errno. */
static bool take(int fd, int op, const struct iovec *iov, int count, bool is_vector, int64_t offset, ssize_t *result)
{
	if (!started) {
		set_up();
		if (looks_late)
			return false;
	}
	int saved = errno;
	struct transfer t = {.op = op, .iov = iov, .count = count, .offset = offset};
	bool done = try_ring(fd, &t, is_vector);
	if (t.why)
		debug_explain(fd, t.why);
	debug_count(fd, op, BY_RING, (ssize_t)t.by_ring);
	debug_count(fd, op, BY_FUSE, t.result - (ssize_t)t.by_ring);
	errno = t.result < 0 ? (int)-t.result : saved;
	*result = MAX(t.result, -1);
	return done;
}

static ssize_t counted(int fd, int op, ssize_t result)
{
	if (debug) {
		int saved = errno;
		debug_count(fd, op, BY_FUSE, result);
		errno = saved;
	}
	return result;
}

/* passes reports whether a call goes to libc without a look at its descriptor. */
static inline bool passes(int fd, size_t len) { return looks_late ? early_refusal(fd, len) != NULL : !debug && hint(fd) == TO_LIBC; }

/* TAKE defines a function that moves bytes. For most descriptors it is a look-up and a jump. */
#define TAKE(name, parameters, arguments, op, kind, offset) \
	static __attribute__((noinline)) ssize_t try_##name parameters \
	{ \
		ssize_t result; \
		return take(fd, op, kind##_BYTES, offset, &result) ? result : counted(fd, op, libc.name arguments); \
	} \
	EXPORT ssize_t name parameters { return passes(fd, kind##_LEN) ? libc.name arguments : try_##name arguments; }
#define BUFFER_BYTES &(struct iovec){(void *)buf, len}, 1, false
#define BUFFER_LEN len
#define VECTOR_BYTES iov, count, true
#define VECTOR_LEN 1 /* a guess, since its address may be bad */

/* These give an offset that is_range refuses for what only the kernel can answer. */
#define AT(offset) ((offset) < 0 ? INT64_MIN : (offset))
#define AT2(offset, flags) ((flags) ? INT64_MIN : (offset))

TAKE(read, (int fd, void *buf, size_t len), (fd, buf, len), RFS_READ, BUFFER, AT_POSITION)
TAKE(write, (int fd, const void *buf, size_t len), (fd, buf, len), RFS_WRITE, BUFFER, AT_POSITION)
TAKE(pread, (int fd, void *buf, size_t len, off_t at), (fd, buf, len, at), RFS_READ, BUFFER, AT(at))
TAKE(pwrite, (int fd, const void *buf, size_t len, off_t at), (fd, buf, len, at), RFS_WRITE, BUFFER, AT(at))
TAKE(readv, (int fd, const struct iovec *iov, int count), (fd, iov, count), RFS_READ, VECTOR, AT_POSITION)
TAKE(writev, (int fd, const struct iovec *iov, int count), (fd, iov, count), RFS_WRITE, VECTOR, AT_POSITION)
TAKE(preadv, (int fd, const struct iovec *iov, int count, off_t at), (fd, iov, count, at), RFS_READ, VECTOR, AT(at))
TAKE(pwritev, (int fd, const struct iovec *iov, int count, off_t at), (fd, iov, count, at), RFS_WRITE, VECTOR, AT(at))
TAKE(preadv2, (int fd, const struct iovec *iov, int count, off_t at, int flags), (fd, iov, count, at, flags), RFS_READ, VECTOR, AT2(at, flags))
TAKE(pwritev2, (int fd, const struct iovec *iov, int count, off_t at, int flags), (fd, iov, count, at, flags), RFS_WRITE, VECTOR, AT2(at, flags))

/* Programs that were built with _FORTIFY_SOURCE call these. */
_Noreturn void __chk_fail(void);

EXPORT ssize_t __read_chk(int fd, void *buf, size_t len, size_t buflen)
{
	if (len > buflen)
		__chk_fail();
	return read(fd, buf, len);
}

EXPORT ssize_t __pread_chk(int fd, void *buf, size_t len, off_t at, size_t buflen)
{
	if (len > buflen)
		__chk_fail();
	return pread(fd, buf, len, at);
}

static __attribute__((noinline)) void yield_number(int fd)
{
	start();
	if (debug && fd == STDERR_FILENO) /* the GNU tools close it before they exit */
		debug_report();
	own_yield(fd);
}

/* forget precedes the end of a descriptor. */
static inline void forget(int fd)
{
	set_hint(fd, 0);
	if (!looks_late || fd >= own_lowest)
		yield_number(fd);
}

EXPORT int close(int fd)
{
	forget(fd);
	return libc.close(fd);
}

EXPORT int dup2(int from, int to)
{
	forget(from == to ? -1 : to);
	return libc.dup2(from, to);
}

EXPORT int dup3(int from, int to, int flags)
{
	forget(from == to ? -1 : to);
	return libc.dup3(from, to, flags);
}

EXPORT int fclose(FILE *stream)
{
	forget(stream->_fileno); /* fileno would set errno for a stream in memory */
	return libc.fclose(stream);
}

/* Shells and the children of forks end without destructors. */
EXPORT void _exit(int status)
{
	start();
	debug_report();
	libc._exit(status);
	__builtin_unreachable();
}

/* enlarge gives a new stream on rfs a larger buffer, and reports whether it may be on rfs. The calls of stdio stay inside glibc, and so go
 * through FUSE, 8 KiB at a time whatever st_blksize says. It is for streams that only write: others fill their buffer after each seek. */
static bool enlarge(FILE *stream)
{
	enum { USER_BUFFER = 1 }; /* _IO_USER_BUF: glibc does not free the buffer */
	struct file f;
	int saved = errno;
	bool on_rfs = !file_identify(&f, fileno(stream)) && may_be_rfs(&f);
	if (on_rfs && S_ISREG(f.mode) && (on_rfs = file_is_on_rfs(&f))) {
		const size_t size = 256 << 10;
		char *buffer = malloc(size);
		if (buffer && setvbuf(stream, buffer, _IOFBF, size) == 0)
			stream->_flags &= ~USER_BUFFER;
		else
			free(buffer);
	}
	errno = saved;
	return on_rfs;
}

/* directory_of returns a hash of a path up to its last slash. It takes eight bytes at a time. */
static inline uint64_t directory_of(const char *path)
{
	const char *end = strrchr(path, '/');
	uint64_t hash = 0, word;
	if (!end)
		return 0;
	if (end - path < 8) {
		while (path <= end)
			hash = hash << 8 | (unsigned char)*path++;
		return hash;
	}
	for (end -= 8; path < end; path += 8) {
		memcpy(&word, path, 8);
		hash = (hash + word) * 1000003;
	}
	memcpy(&word, end, 8);
	return hash + word;
}

/* A look at a stream costs a tenth of the whole use of a small local file. So after PATIENCE streams in a row that were in one
 * directory and not on rfs, only one in SAMPLE gets a look. Threads may disturb each other's counts. */
enum { PATIENCE = 16, SAMPLE = 256 };
static _Atomic uint64_t streak, streak_directory;

static __attribute__((noinline)) FILE *open_and_look(const char *path, const char *mode)
{
	start();
	FILE *stream = libc.fopen(path, mode);
	if (stream && !__freadable(stream)) {
		uint64_t directory = directory_of(path), n = directory == streak_directory ? streak : 0;
		atomic_store_explicit(&streak, enlarge(stream) ? 0 : n + 1, memory_order_release);
		atomic_store_explicit(&streak_directory, directory, memory_order_relaxed);
	}
	return stream;
}

/* fopen ends with a jump: a return to it after libc's system call would cost more than all its instructions. */
EXPORT FILE *fopen(const char *path, const char *mode)
{
	if (started && *mode == 'r')
		return libc.fopen(path, mode);
	uint64_t n = streak;
	if (n < PATIENCE || n % SAMPLE == 0 || !path || directory_of(path) != streak_directory)
		return open_and_look(path, mode);
	atomic_store_explicit(&streak, n + 1, memory_order_release);
	return libc.fopen(path, mode);
}

EXPORT FILE *fdopen(int fd, const char *mode)
{
	start();
	FILE *stream = libc.fdopen(fd, mode);
	if (stream && !__freadable(stream))
		enlarge(stream);
	return stream;
}

/* Offsets have 64 bits anyway. */
#define ALIAS(name, of) EXPORT __typeof__(of) name __attribute__((alias(#of)));
ALIAS(pread64, pread)
ALIAS(pwrite64, pwrite)
ALIAS(preadv64, preadv)
ALIAS(pwritev64, pwritev)
ALIAS(preadv64v2, preadv2)
ALIAS(pwritev64v2, pwritev2)
ALIAS(__pread64_chk, __pread_chk)
ALIAS(fopen64, fopen)
