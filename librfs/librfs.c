/* The functions of rfs.h. */
#include "rfs.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

ssize_t rfs_pread(int fd, void *buf, size_t len, int64_t offset) { return pread(fd, buf, len, offset); }

ssize_t rfs_pwrite(int fd, const void *buf, size_t len, int64_t offset) { return pwrite(fd, buf, len, offset); }

size_t rfs_batch(struct rfs_io *ios, size_t n)
{
	size_t failed = 0;
	for (struct rfs_io *io = ios; io < ios + n; io++) {
		errno = EINVAL;
		io->result = io->op == RFS_READ ? pread(io->fd, io->buf, io->len, io->offset) : io->op == RFS_WRITE ? pwrite(io->fd, io->buf, io->len, io->offset) : -1;
		if (io->result < 0)
			io->result = -errno, failed++;
	}
	return failed;
}

void *rfs_alloc(int fd, size_t size)
{
	void *p = NULL;
	(void)fd;
	return (errno = posix_memalign(&p, (size_t)getpagesize(), size)) ? NULL : memset(p, 0, size);
}

void rfs_free(void *buf) { free(buf); }

const char *rfs_why(int fd)
{
	(void)fd;
	return "this build of librfs has no ring";
}
