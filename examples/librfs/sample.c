/* Reads 256 blocks at random from a file with one call, and prints the mean of their bytes.
 *
 *   cc -o sample sample.c $(pkg-config --cflags --libs rfs)
 *   ./sample /scratch/data */
#include <fcntl.h>
#include <rfs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { BLOCKS = 256, BLOCK = 4096 };

int main(int argc, char **argv)
{
	if (argc != 2) {
		fprintf(stderr, "usage: %s FILE\n", argv[0]);
		return 2;
	}
	int fd = open(argv[1], O_RDONLY);
	off_t size = fd < 0 ? -1 : lseek(fd, 0, SEEK_END);
	unsigned char *buffer = size < 0 ? NULL : rfs_alloc(fd, BLOCKS * BLOCK); /* the mount reads straight into it */
	if (!buffer) {
		perror(argv[1]);
		return 1;
	}
	const char *why = rfs_why(fd);
	if (why)
		fprintf(stderr, "%s is read by system calls: %s\n", argv[1], why);

	struct rfs_io ios[BLOCKS];
	for (int i = 0; i < BLOCKS; i++) {
		off_t block = size < BLOCK ? 0 : random() % (size / BLOCK);
		ios[i] = (struct rfs_io){.fd = fd, .op = RFS_READ, .buf = buffer + i * BLOCK, .len = BLOCK, .offset = block * BLOCK};
	}
	rfs_batch(ios, BLOCKS);

	long bytes = 0, sum = 0;
	for (int i = 0; i < BLOCKS; i++) {
		if (ios[i].result < 0) {
			fprintf(stderr, "%s: %s\n", argv[1], strerror((int)-ios[i].result));
			return 1;
		}
		bytes += ios[i].result;
		for (int j = 0; j < ios[i].result; j++)
			sum += buffer[i * BLOCK + j];
	}
	printf("read %ld bytes, whose mean is %.2f\n", bytes, bytes ? (double)sum / (double)bytes : 0.0);
	rfs_free(buffer);
	return close(fd) != 0;
}
