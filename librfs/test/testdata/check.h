/* What the test programs share. Each runs the case that its first argument names, in its working directory. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(ok) ((ok) ? (void)0 : (fprintf(stderr, "%s:%d: %s (errno: %m)\n", __FILE__, __LINE__, #ok), _exit(1)))
#define FAILS(call, error) CHECK((call) == -1 && errno == (error))
#define CASE(name) if (strcmp(argv[1], #name) == 0) return name(), 0

enum { K = 1 << 10, M = 1 << 20, MAX = 20 * M };

static char data[MAX], got[MAX];

static void fill_data(void)
{
	for (uint64_t i = 0, x = 1; i < MAX; i += 8) {
		x = x * 6364136223846793005u + 1442695040888963407u;
		memcpy(data + i, &x, 8);
	}
}

static int create(const char *path)
{
	int fd = open(path, O_RDWR | O_CREAT | O_TRUNC, 0644);
	CHECK(fd >= 0);
	return fd;
}

/* kernel_bytes returns the bytes that the process has moved by system calls. The ring adds only those of its eventfd. */
static long kernel_bytes(void)
{
	char text[256] = {0};
	long in, out, fd = syscall(SYS_openat, AT_FDCWD, "/proc/self/io", O_RDONLY);
	CHECK(syscall(SYS_read, fd, text, sizeof text - 1) > 0 && sscanf(text, "rchar: %ld wchar: %ld", &in, &out) == 2);
	syscall(SYS_close, fd);
	return in + out;
}

/* These want a condition to hold, and its bytes to take one way. A call must move more than mountinfo has. */
enum { MANY = 256 * K };
#define BY_RING(ok) do { long before = kernel_bytes(); CHECK(ok); CHECK(kernel_bytes() - before < MANY); } while (0)
#define BY_KERNEL(ok) do { long before = kernel_bytes(); CHECK(ok); CHECK(kernel_bytes() - before >= MANY); } while (0)

/* has reports whether the kernel finds these bytes in a file. */
static bool has(int fd, const void *want, size_t len, off_t at)
{
	char *p = malloc(len);
	bool same = p && syscall(SYS_pread64, fd, p, len, at) == (long)len && memcmp(p, want, len) == 0;
	free(p);
	return same;
}

static inline off_t size_of(int fd)
{
	struct stat st;
	CHECK(fstat(fd, &st) == 0);
	return st.st_size;
}

static void join(pid_t child)
{
	int status;
	CHECK(child > 0 && waitpid(child, &status, 0) == child && status == 0);
}

/* own_descriptors lists the descriptors from 100 on that were not inherited, and so are the library's. */
static int own_descriptors(int fds[static 64])
{
	int n = 0;
	for (int fd = 100; fd < 1200 && n < 64; fd++)
		if (fcntl(fd, F_GETFD) == FD_CLOEXEC)
			fds[n++] = fd;
	return n;
}
