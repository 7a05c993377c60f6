// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// Process state that is easy to lose in a move. See suite.h for how the cases are run.
#include "suite.h"

#include <sched.h>
#include <sys/auxv.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/sysinfo.h>
#include <sys/time.h>
#include <sys/uio.h>

#define MIB (1L << 20)
#define READ_WRITE (PROT_READ | PROT_WRITE)

static volatile bool is_over;

static void run_beside_rest(void *(*body)(void *), int count)
{
	pthread_t threads[count];

	for (int i = 0; i < count; i++)
		MUST(!pthread_create(&threads[i], NULL, body, NULL));
	rest();
	is_over = true;
	for (int i = 0; i < count; i++)
		MUST(!pthread_join(threads[i], NULL));
}

static int file_of(const char *name, long len)
{
	int fd = open(name, O_RDWR | O_CREAT, 0600);

	MUST(fd >= 0 && !ftruncate(fd, len));
	return fd;
}

static void *map(void *at, long len, int prot, int flags, int fd)
{
	void *mapped = mmap(at, len, prot, flags | (at ? MAP_FIXED : 0), fd, 0);

	MUST(mapped != MAP_FAILED);
	return mapped;
}

static void expect_exit(pid_t child, int status)
{
	int got;

	MUST(waitpid(child, &got, 0) == child && got == status);
}

// The coarse clocks have the shortest code, so the largest share of it is the critical part.
static void *read_clocks(void *unused)
{
	const sigset_t profiling = block(SIGPROF);

	MUST(!pthread_sigmask(SIG_UNBLOCK, &profiling, NULL));
	for (long was = 0, coarse_was = 0; !is_over;) {
		long coarse = now(CLOCK_MONOTONIC_COARSE), exact = now(CLOCK_MONOTONIC);

		MUST(exact >= was && coarse >= coarse_was && exact >= coarse);
		was = exact;
		coarse_was = coarse;
	}
	return unused;
}

static void linger(int signo)
{
	for (long end = now(CLOCK_MONOTONIC) + 2 * MS; now(CLOCK_MONOTONIC) < end;)
		;
}

// Threads that are nearly always in the vDSO, or in a signal handler that has interrupted it.
static void vdso(void)
{
	const struct itimerval often = { { 0, 10000 }, { 0, 10000 } };

	block(SIGPROF);
	MUST(signal(SIGPROF, linger) != SIG_ERR && !setitimer(ITIMER_PROF, &often, NULL));
	run_beside_rest(read_clocks, 8);
}

static long by_syscall(clockid_t clock)
{
	struct timespec at;

	MUST(!syscall(SYS_clock_gettime, clock, &at));
	return at.tv_sec * 1000 * MS + at.tv_nsec;
}

static void *call_vdso(void *unused)
{
	for (long last = 0, random; !is_over; last = random) {
		long before = by_syscall(CLOCK_MONOTONIC), between = now(CLOCK_MONOTONIC);
		struct timespec resolution;
		struct timeval day;

		MUST(before <= between && between <= by_syscall(CLOCK_MONOTONIC));
		MUST(!gettimeofday(&day, NULL) && labs(day.tv_sec - time(NULL)) < 600);
		MUST(labs(day.tv_sec - by_syscall(CLOCK_REALTIME) / (1000 * MS)) < 600);
		MUST(!clock_getres(CLOCK_MONOTONIC, &resolution) && resolution.tv_nsec);
		MUST(getrandom(&random, sizeof(random), 0) == sizeof(random) && random != last);
		// For this clock the vDSO makes a system call.
		MUST(now(CLOCK_THREAD_CPUTIME_ID) > 0);
	}
	return unused;
}

// A parent and a child that keep calling the functions of the vDSO.
static void vdso_calls(void)
{
	pid_t child = fork();
	pthread_t thread;

	if (!child) {
		MUST(!pthread_create(&thread, NULL, call_vdso, NULL));
		while (access("go", F_OK))
			usleep(200000);
		_exit(0);
	}
	run_beside_rest(call_vdso, 1);
	expect_exit(child, 0);
}

static void rest_if_in_vdso(int signo, siginfo_t *info, void *context)
{
	const mcontext_t *interrupted = &((ucontext_t *)context)->uc_mcontext;

	if (interrupted->gregs[REG_RIP] - getauxval(AT_SYSINFO_EHDR) < 2 * PAGE) {
		rest();
		is_over = true;
	}
}

// A signal handler that has interrupted the vDSO, and sleeps.
static void vdso_handler(void)
{
	const struct sigaction action = { .sa_sigaction = rest_if_in_vdso, .sa_flags = SA_SIGINFO };
	const struct itimerval often = { { 0, 10000 }, { 0, 10000 } };

	MUST(!sigaction(SIGPROF, &action, NULL) && !setitimer(ITIMER_PROF, &often, NULL));
	read_clocks(NULL);
}

// Each kind of file, with each flag that open() keeps.
static void flags(void)
{
	static const char *const paths[] = { "file", ".", "/dev/null" };
	static const int all[] = {
		O_RDONLY, O_WRONLY, O_RDWR, O_WRONLY | O_APPEND, O_NONBLOCK, O_DSYNC, O_SYNC,
		O_DIRECT, O_NOATIME, O_NOFOLLOW, O_DIRECTORY, O_CLOEXEC, O_PATH,
		O_PATH | O_DIRECTORY, O_PATH | O_NOFOLLOW,
	};
	struct { int fd, flags, fd_flags; struct stat stat; } opened[COUNT(paths) * COUNT(all)];
	int count = 0;
	struct stat got;

	MUST(!close(file_of("file", PAGE)));
	for (int i = 0; i < COUNT(opened); i++) {
		int fd = open(paths[i / COUNT(all)], all[i % COUNT(all)]);

		if (fd < 0)
			continue;
		opened[count].fd = fd;
		opened[count].flags = fcntl(fd, F_GETFL);
		opened[count].fd_flags = fcntl(fd, F_GETFD);
		MUST(!fstat(fd, &opened[count++].stat));
	}
	MUST(count > 30);
	rest();
	while (count--) {
		MUST(fcntl(opened[count].fd, F_GETFL) == opened[count].flags);
		MUST(fcntl(opened[count].fd, F_GETFD) == opened[count].fd_flags);
		MUST(!fstat(opened[count].fd, &got) && got.st_mode == opened[count].stat.st_mode);
	}
}

// Only the ends that pipe() has created accept RWF_NOWAIT.
static void nowait(void)
{
	char byte, path[32];
	struct iovec one = { &byte, 1 };
	int ends[2], reopened;

	MUST(!pipe(ends));
	sprintf(path, "/proc/self/fd/%d", ends[0]);
	MUST((reopened = open(path, O_RDONLY)) >= 0);
	rest();
	MUST(preadv2(ends[0], &one, 1, -1, RWF_NOWAIT) < 0 && errno == EAGAIN);
	MUST(pwritev2(ends[1], &one, 1, -1, RWF_NOWAIT) == 1);
	MUST(preadv2(reopened, &one, 1, -1, RWF_NOWAIT) < 0 && errno == EOPNOTSUPP);
}

static void *map_like_a_linker(void *unused)
{
	for (int fd = file_of("library", PAGE); !is_over;) {
		char *span = map(NULL, 16 * PAGE, PROT_READ, MAP_PRIVATE, fd);
		char *bss = span + 2 * PAGE;

		usleep(200);
		*(char *)map(bss, PAGE, READ_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1) = 1;
		usleep(200);
		MUST(*bss == 1 && !munmap(span, 16 * PAGE));
	}
	return unused;
}

// Anonymous memory keeps replacing a part of a file mapping that lies beyond the file's end.
static void linker(void)
{
	run_beside_rest(map_like_a_linker, 1);
}

// The scenario truncates the file to one page while the process is away from home.
static void truncated(void)
{
	char *at = map(NULL, 3 * PAGE, READ_WRITE, MAP_PRIVATE, file_of("file", 3 * PAGE));
	int ends[2];

	memset(at, 7, 3 * PAGE);
	rest();
	MUST(at[0] == 7 && at[PAGE - 1] == 7);
	MUST(!pipe(ends) && write(ends[1], at + PAGE, 1) < 0 && errno == EFAULT);
}

// Adjacent mappings merge into one that is larger than the overcommit heuristic allows at once.
static void reserved(void)
{
	struct sysinfo system;
	long part, parts = 12;
	char *at;

	MUST(!sysinfo(&system));
	part = (system.totalram + system.totalswap) * system.mem_unit / 4 / MIB * MIB;
	at = map(NULL, parts * part, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1);
	for (int i = 0; i < parts; i++)
		*(char *)map(at + i * part, part, READ_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1) = i;
	rest();
	for (int i = 0; i < parts; i++)
		MUST(at[i * part] == i);
}

static long start_time(pid_t pid)
{
	char path[32];
	FILE *stat;
	long ticks;

	sprintf(path, "/proc/%d/stat", pid);
	MUST((stat = fopen(path, "r")));
	for (int field = 1; field < 22; field++)
		MUST(fscanf(stat, "%*s") == 0);
	MUST(fscanf(stat, "%ld", &ticks) == 1 && !fclose(stat));
	return ticks;
}

static void use_memory(void)
{
	char *at = pages(32 * MIB, MAP_PRIVATE);

	MUST(!madvise(at, 32 * MIB, MADV_NOHUGEPAGE));
	memset(at, 1, 32 * MIB);
	MUST(!munmap(at, 32 * MIB));
}

static void expect_memory_was_used(pid_t child)
{
	struct rusage usage;
	int status;

	MUST(wait4(child, &status, 0, &usage) == child && !status);
	MUST(usage.ru_maxrss >= 31 * 1024 && usage.ru_minflt >= 32 * MIB / PAGE);
}

// A zombie keeps its start time and its usage.
static void zombie(void)
{
	pid_t child = fork();
	siginfo_t info;
	long started;

	if (!child)
		_exit((use_memory(), 0));
	MUST(!waitid(P_PID, child, &info, WEXITED | WNOWAIT));
	started = start_time(child);
	rest();
	MUST(start_time(child) == started);
	expect_memory_was_used(child);
}

// In the following cases the scenario moves only the child.
static pid_t fork_child(void)
{
	pid_t child = fork();

	MUST(child >= 0);
	return child;
}

// The parent gets the usage of a child that has exited on another node.
static void usage(void)
{
	pid_t child = fork_child();

	if (!child)
		_exit((rest(), use_memory(), 0));
	expect_memory_was_used(child);
}

static void wait_for_file(const char *name)
{
	while (access(name, F_OK))
		usleep(100000);
}

// The child leaves its parent's group while it is away, and then returns.
static void leave_group_by(int (*leave)(void))
{
	pid_t child = fork_child(), session;

	if (child) {
		expect_exit(child, 0);
		return;
	}
	dprintf(1, "ready\n");
	wait_for_file("away");
	MUST(getpgrp() != getpid() && leave() >= 0);
	session = getsid(0);
	dprintf(1, "left\n");
	wait_for_file("go");
	MUST(getpgrp() == getpid() && (getsid(0) == getpid()) == (session == getpid()));
	_exit(0);
}

static void group(void)
{
	leave_group_by(setpgrp);
}

static void session(void)
{
	leave_group_by(setsid);
}

// The child leaves its parent's group while it is away, and the grandchild stays in it. In each
// round the parent signals that group, which must reach the grandchild but not the child.
static void leave_child_behind_by(int (*leave)(void))
{
	static const char *const rounds[] = { "first", "second", "third" };
	const sigset_t to_group = block(SIGUSR1), to_child = block(SIGUSR2);
	pid_t child, grandchild;
	int ends[2], signo;
	char byte;

	MUST(getpgrp() == getpid() || !setpgrp());
	if ((child = fork_child())) {
		for (int i = 0; i < COUNT(rounds); i++) {
			wait_for_file(rounds[i]);
			MUST(!kill(0, SIGUSR1) && !kill(child, SIGUSR2));
		}
		expect_exit(child, 0);
		return;
	}
	MUST(!pipe(ends));
	if (!(grandchild = fork_child())) {
		for (int i = 0; i < COUNT(rounds); i++)
			MUST(!sigwait(&to_group, &signo) && write(ends[1], "", 1) == 1);
		_exit(0);
	}
	dprintf(1, "ready\n");
	wait_for_file("away");
	MUST(leave() >= 0);
	dprintf(1, "left\n");
	for (int i = 0; i < COUNT(rounds); i++) {
		// Signals arrive in order, so one to the group would be pending by now.
		MUST(!sigwait(&to_child, &signo) && !take(SIGUSR1, 0).si_signo);
		MUST(getpgrp() == getpid() && getpgid(grandchild) != getpid());
		MUST(read(ends[0], &byte, 1) == 1);
		dprintf(1, "%s\n", rounds[i]);
	}
	expect_exit(grandchild, 0);
	wait_for_file("go");
	_exit(0);
}

static void split_group(void)
{
	leave_child_behind_by(setpgrp);
}

static void split_session(void)
{
	leave_child_behind_by(setsid);
}

// It counts the CPUs while it is on a small node, and is then moved to a larger one.
static void cpus(void)
{
	char line[64];
	cpu_set_t set;
	int counted;
	pid_t child;

	dprintf(1, "ready\n");
	wait_for_file("away");
	counted = sysconf(_SC_NPROCESSORS_CONF);
	dprintf(1, "counted\n");
	wait_for_file("go");
	MUST(sysconf(_SC_NPROCESSORS_CONF) > counted && !sched_getaffinity(0, sizeof(set), &set));
	MUST(CPU_COUNT(&set) == counted && CPU_ISSET(counted - 1, &set));
	// An exec that fails in the ELF loader changes nothing.
	MUST(!system("head -c 20 /bin/sh >broken; chmod +x broken"));
	MUST(execl("broken", "broken", NULL) < 0 && errno == ENOEXEC);
	MUST(!sched_getaffinity(0, sizeof(set), &set) && CPU_COUNT(&set) == counted);
	// A new program counts for itself.
	sprintf(line, "[ $(nproc) -gt %d ]", counted);
	MUST((child = fork()) >= 0);
	if (!child)
		_exit(execlp("sh", "sh", "-c", line, NULL));
	expect_exit(child, 0);
}

// One-page mappings that cannot merge, each with its own data. With a file they are nearly as many
// as the kernel allows by default; without one, holes take the place of every second mapping.
static void many_mappings(int fd)
{
	const char *wanted = getenv("MAPPINGS");
	const long count = wanted ? atol(wanted) : 65400;
	char *at = pages(count * PAGE, MAP_PRIVATE);

	for (long i = 0; i < count; i++) {
		char *page = at + i * PAGE;

		if (i % 2 && fd < 0)
			MUST(!munmap(page, PAGE));
		else if (i % 2)
			*(long *)map(page, PAGE, READ_WRITE, MAP_PRIVATE, fd) = i;
		else
			*(long *)page = i;
	}
	rest();
	for (long i = 0; i < count; i += fd < 0 ? 2 : 1)
		MUST(*(long *)(at + i * PAGE) == i);
}

static void scattered(void)
{
	many_mappings(-1);
}

static void interleaved(void)
{
	many_mappings(file_of("file", PAGE));
}

// One-page mappings of a file, too far apart in it for readahead, with anonymous pages in between.
// A private page that is discarded must show the file's data again.
static void windows(int kind)
{
	const long count = atol(getenv("MAPPINGS") ?: "1"), mark = -1;
	const int fd = file_of("file", count * MIB);
	char *at = pages(2 * count * PAGE, MAP_PRIVATE);

	MUST(pwrite(fd, &mark, sizeof(mark), 0) == sizeof(mark));
	for (long i = 0; i < count; i++) {
		char *page = at + 2 * i * PAGE;

		MUST(mmap(page, PAGE, READ_WRITE, kind | MAP_FIXED, fd, i * MIB) == page);
		MUST(!madvise(page, PAGE, MADV_RANDOM));
		*(long *)(page + PAGE) = i + 1;
		if (kind == MAP_PRIVATE)
			*(long *)page = i + 1;
	}
	rest();
	for (long i = 0; i < 2 * count; i++)
		if (i % 2 || kind == MAP_PRIVATE)
			MUST(*(long *)(at + i * PAGE) == i / 2 + 1);
	MUST(!madvise(at, PAGE, MADV_DONTNEED));
	at[PAGE - 1] = 1;
	MUST(*(long *)at == mark);
}

static void private_windows(void)
{
	windows(MAP_PRIVATE);
}

static void shared_windows(void)
{
	windows(MAP_SHARED);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "vdso", vdso },
		{ "vdso-calls", vdso_calls },
		{ "vdso-handler", vdso_handler },
		{ "flags", flags },
		{ "nowait", nowait },
		{ "linker", linker },
		{ "truncated", truncated },
		{ "reserved", reserved },
		{ "zombie", zombie },
		{ "usage", usage },
		{ "group", group },
		{ "session", session },
		{ "split-group", split_group },
		{ "split-session", split_session },
		{ "cpus", cpus },
		{ "scattered", scattered },
		{ "interleaved", interleaved },
		{ "private-windows", private_windows },
		{ "shared-windows", shared_windows },
	};

	return suite(tests, COUNT(tests), argv);
}
