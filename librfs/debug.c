/* RFS_PRELOAD_DEBUG: why files of rfs go through FUSE, and how many bytes took which way. */
#include "preload.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

bool debug;

/* glibc formats numbers and strings without malloc and without a lock. */
__attribute__((format(printf, 1, 2))) static void say(const char *format, ...)
{
	char line[768];
	va_list args;
	int n = snprintf(line, sizeof line, "rfs-preload: %.64s[%d]: ", program_invocation_short_name, getpid());
	va_start(args, format);
	n += vsnprintf(line + n, sizeof line - (size_t)n, format, args);
	va_end(args);
	sys(write, STDERR_FILENO, line, MIN((size_t)n, sizeof line - 1));
}

/* debug_explain says a reason once for a file, unless many others come between. */
void debug_explain(int fd, const char *why)
{
	static _Atomic uint64_t said[251];
	char link[32], path[400];
	struct file f;
	if (!debug || file_identify(&f, fd) || !file_is_on_rfs(&f))
		return;
	uint64_t key = (f.ino * 31 + f.dev) * 1000003 + (uintptr_t)why;
	if (atomic_exchange(&said[key % 251], key) == key)
		return;
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	ssize_t n = readlink(link, path, sizeof path);
	say("%.*s goes through FUSE: %s\n", (int)MAX(n, 0), path, why);
}

void debug_count(int fd, int op, int way, ssize_t bytes)
{
	struct file f;
	if (debug && bytes > 0 && (way == BY_RING || (!file_identify(&f, fd) && file_is_on_rfs(&f))))
		process()->moved[way][op == RFS_WRITE] += (uint64_t)bytes;
}

/* debug_report says the counts since the last report, if there are any. */
__attribute__((destructor)) void debug_report(void)
{
	uint64_t n[2][2], any = 0;
	int saved = errno;
	if (!debug || !process_is_ours())
		return;
	for (int i = 0; i < 4; i++)
		any |= n[i / 2][i % 2] = atomic_exchange(&process()->moved[i / 2][i % 2], 0);
	if (any)
		say("by ring: read %" PRIu64 " bytes, wrote %" PRIu64 "; through FUSE: read %" PRIu64 " bytes, wrote %" PRIu64 "\n",
		    n[BY_RING][0], n[BY_RING][1], n[BY_FUSE][0], n[BY_FUSE][1]);
	errno = saved;
}
