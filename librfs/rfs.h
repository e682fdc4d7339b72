/* librfs reads and writes files of rfs through memory that the program shares with the mount, bypassing FUSE. See librfs(7).
 *
 * Descriptors come from open(2). On other file systems, and whenever the mount cannot take a request, the same calls use
 * pread(2) and pwrite(2). Any thread may call any function.
 *
 * SPDX-License-Identifier: Apache-2.0 */
#ifndef RFS_H
#define RFS_H

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#ifdef __cplusplus
extern "C" {
#endif

/* These work like pread(2) and pwrite(2): they return the count of bytes, or -1 and set errno. */
ssize_t rfs_pread(int fd, void *buf, size_t len, int64_t offset);
ssize_t rfs_pwrite(int fd, const void *buf, size_t len, int64_t offset);

enum { RFS_READ = 1, RFS_WRITE = 2 };

/* One read or write of a batch. */
struct rfs_io {
	int fd;
	int op; /* RFS_READ or RFS_WRITE */
	void *buf;
	size_t len;
	int64_t offset;
	int64_t result; /* rfs_batch sets it to the count of bytes, or to a negative errno */
};

/* rfs_batch carries out n reads and writes in any order, up to 256 at a time, and returns when all have ended.
 * It returns how many have a negative result. */
size_t rfs_batch(struct rfs_io *ios, size_t n);

/* rfs_alloc returns size bytes of zeros, aligned to a page, or NULL and sets errno. The mount of fd, which may be a directory,
 * reads into them and writes from them directly; any other buffer costs a copy. If fd has no ring, they are plain memory.
 * The buffer outlives fd. It costs system calls, so allocate few large ones. A child of fork(2) must not use it. */
void *rfs_alloc(int fd, size_t size);

/* rfs_free frees a buffer of rfs_alloc. It ignores NULL. */
void rfs_free(void *buf);

/* rfs_why returns NULL if reads and writes of fd take the ring. Otherwise it returns a constant text that says why they
 * use the system calls. */
const char *rfs_why(int fd);

#ifdef __cplusplus
}
#endif

#endif
