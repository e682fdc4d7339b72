/* The cases of the preload library. All but warm_up need RFS_PRELOAD_EAGER. $LOCAL is a directory of another file system. */
#include "check.h"

#include "../../race.h"

#include <malloc.h>
#include <setjmp.h>
#include <stdio_ext.h>
#include <sys/eventfd.h>
#include <sys/time.h>
#include <sys/uio.h>

ssize_t __read_chk(int, void *, size_t, size_t), __pread_chk(int, void *, size_t, off_t, size_t), __pread64_chk(int, void *, size_t, off_t, size_t);

static void forms(void)
{
	int fd = create("f");
	off_t at = 0;
	struct iovec out[] = {{data, 5}, {NULL, 0}, {data + 5, MANY - 5}}, in[] = {{got, MANY - 1}, {got + MANY - 1, 1}};
#define WRITES(call) BY_RING((errno = EDOM, call) == MANY && errno == EDOM); CHECK(has(fd, data, MANY, at)); at += MANY
#define READS(call) memset(got, 0, MANY); BY_RING((call) == MANY && memcmp(got, data, MANY) == 0)
	WRITES(write(fd, data, MANY));
	WRITES(writev(fd, out, 3));
	WRITES(pwritev2(fd, out, 3, -1, 0));
	WRITES(pwrite(fd, data, MANY, at));
	WRITES(pwrite64(fd, data, MANY, at));
	WRITES(pwritev(fd, out, 3, at));
	WRITES(pwritev64(fd, out, 3, at));
	WRITES(pwritev64v2(fd, out, 3, at, 0));
	CHECK(lseek(fd, 0, SEEK_CUR) == 3 * MANY);
	READS(read(fd, got, MANY));
	READS(__read_chk(fd, got, MANY, MANY));
	READS(readv(fd, in, 2));
	READS(preadv2(fd, in, 2, -1, 0));
	READS(pread(fd, got, MANY, MANY));
	READS(pread64(fd, got, MANY, MANY));
	READS(__pread_chk(fd, got, MANY, MANY, MANY));
	READS(__pread64_chk(fd, got, MANY, MANY, MANY));
	READS(preadv(fd, in, 2, MANY));
	READS(preadv64(fd, in, 2, MANY));
	READS(preadv64v2(fd, in, 2, MANY, 0));
	CHECK(read(fd, got, MAX) == MANY && read(fd, got, MAX) == 0 && lseek(fd, 0, SEEK_CUR) == at);
	BY_KERNEL(pwritev2(fd, out, 3, 0, RWF_APPEND) == MANY && size_of(fd) == at + MANY);
	FAILS(pread(fd, got, 1, -1), EINVAL);
	FAILS(pwrite(fd, data, 2, INT64_MAX), EINVAL);
}

/* twin makes the same random calls on rfs and on a local file. Closes of a duplicate end the binding in between. */
static void twin(void)
{
	int fd = create("f"), local = openat(open(getenv("LOCAL"), O_RDONLY), "f", O_RDWR | O_CREAT, 0644);
	for (int i = 0; i < 80; i++) {
		size_t a = (size_t)(rand() % (rand() % 8 ? 5000 : 2 * M)), b = (size_t)(rand() % (rand() % 8 ? 5000 : M));
		off_t at = rand() % 2 ? -1 : rand() % (4 * M);
		struct iovec out[] = {{data + i, a}, {data + 999, b}}, in[] = {{got, a}, {got + a, b}}, want = {got + MAX / 2, a + b};
		ssize_t n;
		if (rand() % 2)
			CHECK(pwritev2(fd, out, 2, at, 0) == pwritev2(local, out, 2, at, 0));
		else
			CHECK((n = preadv2(fd, in, 2, at, 0)) == preadv2(local, &want, 1, at, 0) && memcmp(got, want.iov_base, (size_t)n) == 0);
		CHECK(lseek(fd, 0, SEEK_CUR) == lseek(local, 0, SEEK_CUR) && size_of(fd) == size_of(local));
		if (rand() % 8 == 0)
			CHECK(close(dup(fd)) == 0 && lseek(fd, i * 9999, SEEK_SET) == lseek(local, i * 9999, SEEK_SET));
	}
	CHECK(has(fd, got, (size_t)pread(local, got, MAX, 0), 0));
}

/* reuse gives a number to other files behind the library's back. */
static void reuse(void)
{
	int fd = create("a"), a = dup(fd), ends[2];
	BY_RING(write(fd, data, MANY) == MANY);
	CHECK(syscall(SYS_close, fd) == 0 && create("b") == fd);
	BY_RING(write(fd, data + 1, MANY) == MANY);
	CHECK(has(a, data, MANY, 0) && size_of(a) == MANY && has(fd, data + 1, MANY, 0));
	CHECK(fcntl(fd, F_SETFL, O_APPEND) == 0 && lseek(fd, 0, SEEK_SET) == 0);
	BY_KERNEL(write(fd, data, MANY) == MANY && size_of(fd) == 2 * MANY);
	CHECK(syscall(SYS_close, fd) == 0 && open("b", O_RDONLY) == fd);
	FAILS(write(fd, data, 1), EBADF);
	BY_RING(read(fd, got, MANY) == MANY);
	CHECK(pipe(ends) == 0 && syscall(SYS_dup3, ends[1], fd, 0) == fd);
	CHECK(write(fd, "x", 1) == 1 && read(ends[0], got, 9) == 1);
	CHECK(dup2(a, fd) == fd);
	BY_RING(write(fd, data, MANY) == MANY && size_of(a) == 2 * MANY);
}

static void doubtful(void)
{
	int fd = create("f");
	char *p = mmap(NULL, 3 * M, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	BY_RING(write(fd, data, 3 * M) == 3 * M);
	CHECK(munmap(p + 2 * M, M) == 0 && lseek(fd, 0, SEEK_SET) == 0);
	FAILS(read(fd, p + 2 * M, M), EFAULT);
	FAILS(write(fd, p + 2 * M, M), EFAULT);
	FAILS(writev(fd, (struct iovec *)(p + 2 * M), 1), EFAULT);
	CHECK(lseek(fd, 0, SEEK_CUR) == 0 && read(fd, p, 3 * M) == 2 * M && lseek(fd, 0, SEEK_CUR) == 2 * M);

	CHECK((p = mmap(NULL, M, PROT_WRITE, MAP_SHARED, fd, 0)) != MAP_FAILED);
	p[0] = 'x';
	BY_KERNEL(pread(fd, got, MANY, 0) == MANY && got[0] == 'x');

	fd = create("setuid");
	CHECK(fchmod(fd, 04755) == 0);
	BY_KERNEL(write(fd, data, 2 * M) == 2 * M && lseek(fd, 0, SEEK_CUR) == 2 * M);

	fd = create("limited");
	CHECK(signal(SIGXFSZ, SIG_IGN) != SIG_ERR && setrlimit(RLIMIT_FSIZE, &(struct rlimit){M, M}) == 0);
	CHECK(write(fd, data, 2 * M) == M);
	FAILS(write(fd, data, 1), EFBIG);
}

/* closes takes each of the library's descriptors away, with and without its knowledge, and gives the number to an eventfd. */
static void closes(void)
{
	int fd = create("f"), own[64], victim = eventfd(0, EFD_NONBLOCK);
	uint64_t count;
	for (int round = 0; round < 6; round++) {
		BY_RING(pwrite(fd, data, MANY, 0) == MANY);
		CHECK(own_descriptors(own) == 2);
		for (int i = 0; i < 2; i++)
			if ((round % 3 + 1) & 1 << i)
				CHECK((round < 3 ? dup2(victim, own[i]) : syscall(SYS_dup3, victim, own[i], 0)) == own[i]);
		for (int i = 1; i < 4; i++) {
			CHECK(pwrite(fd, data + i, MANY, 0) == MANY && pread(fd, got, MANY, 0) == MANY && memcmp(got, data + i, MANY) == 0);
			close(dup(fd));
		}
		FAILS(read(victim, &count, 8), EAGAIN);
		for (int i = 0; i < 2; i++)
			CHECK(!((round % 3 + 1) & 1 << i) || close(own[i]) == 0);
	}
}

enum { WRITERS = 4, RECORDS = 25, RECORD = 12000 };
static int shared;

static void *write_records(void *id)
{
	for (int i = 0; i < RECORDS; i++)
		CHECK(write(shared, data + (intptr_t)id, RECORD) == RECORD);
	return NULL;
}

static void check_records(void)
{
	int counts[WRITERS] = {0};
	CHECK(syscall(SYS_pread64, shared, got, MAX, 0) == WRITERS * RECORDS * RECORD);
	for (int i = 0; i < WRITERS * RECORDS; i++)
		for (int w = 0; w < WRITERS; w++)
			counts[w] += memcmp(got + i * RECORD, data + w, RECORD) == 0;
	for (int w = 0; w < WRITERS; w++)
		CHECK(counts[w] == RECORDS);
}

/* forks shares a file position among children of each kind. */
static void forks(void)
{
	int own[64], wrote[2], fd = create("g");
	static pid_t children[3];
	CHECK(pipe(wrote) == 0);
	shared = create("f");
	BY_RING(write(fd, data, MANY) == MANY);
	for (intptr_t i = 0; i < 2; i++)
		if ((children[i] = i ? (pid_t)syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0) : fork()) == 0) {
			CHECK(i || own_descriptors(own) == 0);
			BY_RING(pwrite(fd, data, MANY, 0) == MANY);
			close(wrote[1]);
			write_records((void *)i);
			_exit(0);
		}
	/* Each exit ends the file's bindings, and a call that meets two of them goes through FUSE. */
	CHECK(close(wrote[1]) == 0 && read(wrote[0], got, 1) == 0 && close(wrote[0]) == 0);
	if ((children[2] = vfork()) == 0) {
		for (int i = 100; i < 1200; i++)
			close(i);
		write_records((void *)2);
		_exit(0);
	}
	write_records((void *)3);
	for (int i = 0; i < 3; i++)
		join(children[i]);
	check_records();
	BY_RING(write(fd, data, MANY) == MANY && own_descriptors(own) == 2);
}

static void *write_for_ever(void *unused)
{
	for (;;)
		CHECK(pwrite(shared, data, RECORD, 0) == RECORD);
	return unused;
}

static void threads(void)
{
	pthread_t t[WRITERS];
	int own[64];
	void *result;
	shared = create("f");
	for (intptr_t i = 0; i < WRITERS; i++)
		CHECK(pthread_create(&t[i], NULL, write_records, (void *)i) == 0);
	for (int i = 0; i < WRITERS; i++)
		CHECK(pthread_join(t[i], NULL) == 0);
	check_records();
	for (int i = 0; i < 20; i++) {
		CHECK(pthread_create(t, NULL, write_for_ever, NULL) == 0);
		CHECK(pread(shared, got, MANY, 0) == MANY);
		CHECK(pthread_cancel(*t) == 0 && pthread_join(*t, &result) == 0 && result == PTHREAD_CANCELED);
	}
	CHECK(own_descriptors(own) <= 1 + WRITERS);
}

static sigjmp_buf out;
static volatile sig_atomic_t jumps;

static void on_alarm(int signal)
{
	CHECK(pwrite(shared, &signal, 1, 4 * M) == 1);
	siglongjmp(out, 1);
}

/* signals jumps out of a loop of long writes. Each time the file has one whole write, and the position is at its end. */
static void signals(void)
{
	shared = create("f");
	BY_RING(write(shared, data, 2 * M) == 2 * M);
	signal(SIGALRM, on_alarm);
	if (sigsetjmp(out, 1)) {
		off_t at = lseek(shared, 0, SEEK_CUR);
		CHECK(at == 0 || (at == 2 * M && (has(shared, data + jumps, 2 * M, 0) || has(shared, got, 2 * M, 0))));
		BY_RING(pwrite(shared, got, 2 * M, 0) == 2 * M);
		if (++jumps == 5)
			return;
	}
	CHECK(setitimer(ITIMER_REAL, &(struct itimerval){.it_value.tv_usec = 200 * (jumps + 1)}, NULL) == 0);
	for (;;)
		CHECK(lseek(shared, 0, SEEK_SET) == 0 && write(shared, data + jumps, 2 * M) == 2 * M);
}

static void streams(void)
{
	size_t before = 0;
	for (int i = 0; i < 4; i++) {
		FILE *f = i % 2 ? fopen("f", "w") : fdopen(open("f", O_WRONLY | O_CREAT, 0644), "w");
		CHECK(f && fwrite(data, 1, 200 * K, f) == 200 * K && __fbufsize(f) == 256 * K && fclose(f) == 0);
		CHECK((f = fopen64("f", "r")) && fseek(f, 3, SEEK_SET) == 0 && fread(got, 1, M, f) == 200 * K - 3 && __fbufsize(f) <= BUFSIZ);
		CHECK(memcmp(got, data + 3, 200 * K - 3) == 0 && freopen("g", "w", f) && setvbuf(f, NULL, _IONBF, 0) == 0 && fclose(f) == 0);
		size_t used = (size_t)(mallinfo().uordblks + mallinfo().hblkhd);
		CHECK(i == 0 || used < before + 64 * K);
		before = used;
	}
	FILE *f = fopen("/proc/self/status", "r");
	CHECK(f && fgetc(f) == 'N' && __fbufsize(f) <= BUFSIZ && !fopen("none", "r") && errno == ENOENT);

	/* Many local streams do not hide one on rfs whose path differs in a single letter of the directory. */
	const char *volatile nowhere = NULL;
	CHECK(mkdir("directory-a", 0755) == 0 && symlink(getenv("LOCAL"), "directory-b") == 0);
	for (int i = 0; i < 40; i++)
		CHECK((f = fopen("directory-b/f", "w")) && fputc('x', f) == 'x' && __fbufsize(f) <= BUFSIZ && fclose(f) == 0);
	CHECK(!fopen(nowhere, "r") && errno == EFAULT);
	CHECK((f = fopen("directory-a/f", "w")) && __fbufsize(f) == 256 * K);
}

/* warm_up wants no session for small files, long calls or a few short ones. */
static void warm_up(void)
{
	int own[64];
	for (int i = 0; i < 20; i++) {
		int fd = create("small");
		CHECK(write(fd, data, 9000) == 9000 && close(fd) == 0 && (fd = open("small", O_RDONLY)) >= 0);
		CHECK(read(fd, got, M) == 9000 && read(fd, got, M) == 0 && close(fd) == 0);
	}
	int fd = create("f");
	struct iovec record = {data, 47008}, piece = {data, M};
	for (int i = 0; i < 200; i++)
		CHECK(write(fd, data, 47008) == 47008 && writev(fd, &record, 1) == 47008);
	for (int i = 0; i < 24; i++)
		CHECK(pwritev(fd, &piece, 1, 0) == M);
	for (int i = 0; i < 500; i++)
		CHECK(write(fd, data, 10) == 10);
	CHECK(own_descriptors(own) == 0);
}

/* short_calls goes on past the ring's first trial. It reads each record back through the page cache, which the ring must leave alone. */
static void short_calls(void)
{
	enum { RECORD = 20, RECORDS = FIRST_REST * LEG / 2 + 500 };
	int fd = open("f", O_WRONLY | O_CREAT, 0644), cached = open("f", O_RDONLY);
	for (int at = 0; at < RECORDS * RECORD; at += RECORD)
		CHECK(write(fd, data + at, RECORD) == RECORD && read(cached, got + at, 2 * RECORD) == RECORD);
	CHECK(memcmp(got, data, RECORDS * RECORD) == 0 && lseek(fd, 0, SEEK_CUR) == RECORDS * RECORD);
}

/* cached_pages has the ring change a file whose pages another descriptor and a mapping have. Writes end at each place around a page's start. */
static void cached_pages(void)
{
	int fd = open("f", O_WRONLY | O_CREAT, 0644);
	CHECK(write(fd, got, 32 * K) == 32 * K);
	int cached = open("f", O_RDONLY);
	const char *mapped = mmap(NULL, M, PROT_READ, MAP_SHARED, cached, 0);
	CHECK(mapped != MAP_FAILED);
	for (int i = 0, size = 32 * K; i < 48; i++) {
		int end = (1 + i / 3) * 4 * K + i % 3, len = 1 + 50 * i;
		memcpy(got + end - len, data + i, len);
		size = end > size ? end : size;
		CHECK(pwrite(fd, data + i, len, end - len) == len && memcmp(mapped, got, size) == 0 && has(cached, got, size, 0));
	}
}

/* raced returns the time of 20 000 legs, in thousandths of that of the faster way. The program pauses in some. */
static int64_t raced(struct race *r, int fuse_us, int ring_us)
{
	int64_t sum = 0;
	for (int i = 0; i < 20000; i++) {
		int us = race_is_on_ring(r) ? ring_us : fuse_us;
		race_end_leg(r, r->began + us * LEG + (i % 16 == 15 ? 1000000 : 0));
		sum += us;
	}
	return sum / 20 / MIN(fuse_us, ring_us);
}

static void races(void)
{
	struct race r = {0};
	CHECK(raced(&r, 1, 5) == 1000); /* the page cache */
	CHECK(raced(&r, 20, 5) < 1040); /* a spare processor */
	CHECK(raced(&r, 20, 90) < 1010); /* none any more */
	CHECK(raced(&r, 20, 5) < 1400); /* one again */
	CHECK(raced(&r, 4, 5) < 1010); /* FUSE has become faster */
}

int main(int argc, char **argv)
{
	CHECK(argc == 2);
	fill_data();
	CASE(forms);
	CASE(twin);
	CASE(reuse);
	CASE(doubtful);
	CASE(closes);
	CASE(forks);
	CASE(threads);
	CASE(signals);
	CASE(streams);
	CASE(warm_up);
	CASE(short_calls);
	CASE(cached_pages);
	CASE(races);
	return 2;
}
