/* What a descriptor is. No function here causes a request to any file system. */
#include "core.h"

#include <fcntl.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>

const char why_foreign[] = "the file is not on a mount of rfs that /proc/self/mountinfo lists";

/* file_identify fills f but its flags, for a file or directory that may be on rfs.
 * Each call looks again, since a number can be closed and reused unseen. */
const char *file_identify(struct file *f, int fd)
{
	struct statx st;
	long result = fd < 0 ? -EBADF : sys(statx, fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_TYPE | STATX_MODE | STATX_INO, &st);
	if (result < 0)
		return result == -EBADF ? "the descriptor is not open" : "statx(2) fails for the descriptor";
	if (st.stx_dev_major != 0 || !(S_ISREG(st.stx_mode) || S_ISDIR(st.stx_mode)))
		return why_foreign;
	*f = (struct file){.fd = fd, .mode = st.stx_mode, .block_size = st.stx_blksize, .dev = st.stx_dev_minor, .ino = st.stx_ino};
	return NULL;
}

/* file_look fills all of f. */
const char *file_look(struct file *f, int fd)
{
	const char *why = file_identify(f, fd);
	if (why)
		return why;
	f->flags = (int)sys(fcntl, fd, F_GETFL);
	return f->flags < 0 || f->flags & O_PATH ? "the descriptor is not open for reading or writing" : NULL;
}

/* file_refusal says why only the kernel can carry out an operation on f. */
const char *file_refusal(const struct file *f, int op)
{
	int access = f->flags & O_ACCMODE;
	struct rlimit limit;
	if (!S_ISREG(f->mode))
		return "the file is a directory";
	if (access != O_RDWR && access != (op == RFS_READ ? O_RDONLY : O_WRONLY))
		return "the descriptor is not open for this operation";
	if (op == RFS_READ)
		return NULL;
	if (f->flags & O_APPEND)
		return "the file is open for appending";
	if (sys(prlimit64, 0, RLIMIT_FSIZE, NULL, &limit) != 0 || limit.rlim_cur != RLIM_INFINITY)
		return "the process has a limit on the size of files (ulimit -f)";
	return NULL;
}

/* file_is_unchanged reports whether the descriptor is still that of the same file. */
bool file_is_unchanged(const struct file *f)
{
	struct file now;
	return !file_identify(&now, f->fd) && now.dev == f->dev && now.ino == f->ino;
}

/* A scan reads lines such as "36 35 0:52 / /mnt rw shared:1 - fuse.rfs rfs rw", which have no bound on their length. */
struct scan {
	char word[16]; /* the start of the current word */
	size_t len;
	int field;
	bool is_device, at_type;
};

static bool names_device(const char *word, uint64_t dev)
{
	uint64_t minor = 0;
	if (strncmp(word, "0:", 2) != 0)
		return false;
	for (word += 2; *word; word++)
		minor = minor * 10 + (uint64_t)(*word - '0');
	return minor == dev;
}

/* finds_type takes one character, and reports whether s->word is now the type of the device's file system. */
static bool finds_type(struct scan *s, char c, uint64_t dev)
{
	if (c != ' ' && c != '\n') {
		if (s->len < sizeof s->word - 1)
			s->word[s->len++] = c;
		return false;
	}
	s->word[s->len] = 0;
	if (s->at_type && s->is_device)
		return true;
	if (s->field == 2)
		s->is_device = names_device(s->word, dev);
	s->at_type = s->field > 5 && strcmp(s->word, "-") == 0;
	s->field = c == '\n' ? 0 : s->field + 1;
	s->len = 0;
	return false;
}

bool device_is_rfs(uint64_t dev)
{
	char text[1024]; /* a signal handler may have a small stack */
	struct scan s = {0};
	bool found = false;
	long n, fd = sys(openat, AT_FDCWD, "/proc/self/mountinfo", O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return false;
	while (!found && (n = sys(read, fd, text, sizeof text)) > 0)
		for (long i = 0; i < n && !found; i++)
			found = finds_type(&s, text[i], dev);
	sys(close, fd);
	return found && strcmp(s.word, "fuse.rfs") == 0;
}
