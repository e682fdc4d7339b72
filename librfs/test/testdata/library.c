/* The cases of librfs. $OTHER is a directory on a second mount, and $LOCAL one of another file system. */
#include "check.h"

#include <rfs.h>

static int create_in(const char *variable)
{
	char path[4096];
	snprintf(path, sizeof path, "%s/f", getenv(variable));
	return create(path);
}

static bool says(int fd, const char *word) { return rfs_why(fd) && strstr(rfs_why(fd), word); }

static void calls(void)
{
	int fd = create("f");
	CHECK(rfs_why(fd) == NULL && rfs_why(open(".", O_RDONLY)) == NULL);
	errno = EDOM;
	BY_RING(rfs_pwrite(fd, data, 3 * M + 5, 7) == 3 * M + 5);
	BY_RING(rfs_pread(fd, got, MAX, 8) == 3 * M + 4 && memcmp(got, data + 1, 3 * M + 4) == 0);
	CHECK(errno == EDOM && has(fd, data, 3 * M + 5, 7) && lseek(fd, 0, SEEK_CUR) == 0);
	CHECK(rfs_pread(fd, got, 1, 4 * M) == 0 && rfs_pread(fd, got, 0, 0) == 0);
	FAILS(rfs_pread(fd, got, 1, -1), EINVAL);
	FAILS(rfs_pread(-1, got, 1, 0), EBADF);
	FAILS(rfs_pread(open(".", O_RDONLY), got, 1, 0), EISDIR);
	FAILS(rfs_pwrite(open("f", O_RDONLY), data, 1, 0), EBADF);
	CHECK(says(-1, "not open") && says(open("f", O_WRONLY | O_APPEND), "append") && says(create_in("LOCAL"), "not on a mount"));
	char *p = mmap(NULL, M, PROT_WRITE, MAP_SHARED, fd, 0);
	p[9] = 'x';
	CHECK(says(fd, "mapped") && rfs_pread(fd, got, 1, 9) == 1 && got[0] == 'x');
}

static void buffers(void)
{
	int fd = create("f"), dir = open(".", O_RDONLY), other = create_in("OTHER");
	char *p = rfs_alloc(dir, MAX), *plain = rfs_alloc(-1, 1);
	CHECK(p && plain && p[MAX - 1] == 0 && *plain == 0 && close(dir) == 0);
	memcpy(p, data, MAX);
	BY_RING(rfs_pwrite(fd, p + 1, MAX - 1, 0) == MAX - 1);
	/* Only the mount can write to the buffer now, so a read that succeeds has made no copy. */
	CHECK(mprotect(p, MAX, PROT_READ) == 0);
	BY_RING(rfs_pread(fd, p, MAX, 0) == MAX - 1 && memcmp(p, data + 1, MAX - 1) == 0);
	BY_RING(rfs_pwrite(other, p, M, 0) == M);
	pid_t child = fork();
	if (child == 0) {
		rfs_free(p);
		CHECK((p = rfs_alloc(fd, M)));
		BY_RING(rfs_pread(fd, p, M, 9) == M && memcmp(p, data + 10, M) == 0);
		_exit(0);
	}
	join(child);
	BY_RING(rfs_pread(fd, p + 3, M, 2) == M && memcmp(p, data + 1, 3) == 0 && memcmp(p + 3, data + 3, M) == 0);
	CHECK(has(other, data + 1, M, 0));
	rfs_free(p);
	rfs_free(plain);
	rfs_free(NULL);
	CHECK(rfs_alloc(fd, SIZE_MAX) == NULL && errno == ENOMEM);
}

enum { FILES = 70, IOS = 700, STEP = 12500 };

static void lay_out(struct rfs_io *ios, const int *fds, int op, char *buffer)
{
	for (int i = 0; i < IOS; i++)
		ios[i] = (struct rfs_io){fds[i % FILES], op, buffer + i * STEP, STEP, i / FILES * STEP, 0};
}

static void batch(void)
{
	static struct rfs_io ios[IOS];
	int fds[FILES] = {create_in("OTHER")};
	char name[16];
	for (int i = 1; i < FILES; i++) {
		sprintf(name, "%d", i);
		fds[i] = create(name);
	}
	lay_out(ios, fds, RFS_WRITE, data);
	BY_RING(rfs_batch(ios, IOS) == 0);
	char *targets[] = {got, rfs_alloc(fds[1], MAX)};
	for (int t = 0; t < 2; t++) {
		for (int i = 0; i < FILES; i++) /* this ends the bindings */
			close(dup(fds[i]));
		lay_out(ios, fds, RFS_READ, targets[t]);
		BY_RING(rfs_batch(ios, IOS) == 0 && memcmp(targets[t], data, IOS * STEP) == 0);
		for (int i = 0; i < IOS; i++)
			CHECK(ios[i].result == STEP);
	}
}

static void mixed_batch(void)
{
	int fd = create("f"), local = create_in("LOCAL"), reader = open("f", O_RDONLY);
	CHECK(pwrite(fd, data, 6 * M, 0) == 6 * M);
	struct rfs_io ios[] = {
		{fd, RFS_READ, got, 100, 6 * M - 10, 10},
		{local, RFS_WRITE, data, 100, 0, 100},
		{reader, RFS_READ, got + M, 19 * M, 0, 6 * M},
		{reader, RFS_WRITE, data, 1, 0, -EBADF},
		{-1, RFS_READ, got, 1, 0, -EBADF},
		{fd, 7, got, 1, 0, -EINVAL},
		{fd, RFS_READ, got, 1, -1, -EINVAL},
		{fd, RFS_READ, NULL, 1, 0, -EFAULT},
		{fd, RFS_WRITE, NULL, 1, 0, -EFAULT},
		{fd, RFS_READ, got, 0, 0, 0},
		{fd, RFS_READ, got, 1, 7 * M, 0},
	}, want[sizeof ios / sizeof *ios];
	memcpy(want, ios, sizeof ios);
	CHECK(rfs_batch(ios, sizeof ios / sizeof *ios) == 6 && rfs_batch(NULL, 0) == 0);
	CHECK(memcmp(want, ios, sizeof ios) == 0);
	CHECK(memcmp(got, data + 6 * M - 10, 10) == 0 && memcmp(got + M, data, 6 * M) == 0 && has(local, data, 100, 0));
}

/* fall_back runs where the ring is not to be had, for the reason $WHY. */
static void fall_back(void)
{
	int fd = create("f");
	char *p = rfs_alloc(fd, M);
	struct rfs_io io = {fd, RFS_READ, p, M, 0, 0};
	CHECK(p && says(fd, getenv("WHY")));
	BY_KERNEL(rfs_pwrite(fd, data, M, 0) == M);
	BY_KERNEL(rfs_batch(&io, 1) == 0 && io.result == M && memcmp(p, data, M) == 0);
	rfs_free(p);
}

/* outlive reads until the mount is dead. It says when it has a ring, and reads on when its input ends. */
static void outlive(void)
{
	int fd = create("f");
	struct rfs_io ios[] = {{fd, RFS_READ, got, K, 0, 0}, {fd, RFS_READ, got + K, K, K, 0}};
	BY_RING(rfs_pwrite(fd, data, M, 0) == M);
	CHECK(write(1, "\n", 1) == 1 && read(0, got, 1) == 0);
	CHECK(rfs_batch(ios, 2) == 2 && (ios[0].result == -ENOTCONN || ios[0].result == -ECONNABORTED));
	FAILS(rfs_pread(fd, got, 1, 0), ENOTCONN);
	CHECK(says(fd, "ended"));
}

int main(int argc, char **argv)
{
	CHECK(argc == 2 && own_descriptors((int[64]){0}) == 0);
	fill_data();
	CASE(calls);
	CASE(buffers);
	CASE(batch);
	CASE(mixed_batch);
	CASE(fall_back);
	CASE(outlive);
	return 2;
}
