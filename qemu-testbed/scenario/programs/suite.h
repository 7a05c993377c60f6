// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// NAME CASE [busy]: a case sets something up, calls rest(), in which it is moved, and looks at it.
// The program says "ready" and rests until there is a file "go"; with "busy" it rests for a moment
// and does the case again and again until then. Its last word is "ok" or "failed".
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define MS 1000000L
#define SECOND (1000 * MS)
#define PAGE 4096
#define COUNT(array) (int)(sizeof(array) / sizeof(*(array)))
#define MUST(holds) \
	((holds) ? (void)0 : (dprintf(2, "failed: %d: %s (%m)\n", __LINE__, #holds), _exit(1)))

struct test {
	const char *name;
	void (*run)(void);
};

static bool is_busy;

static inline long now(clockid_t clock)
{
	struct timespec time;

	MUST(!clock_gettime(clock, &time));
	return time.tv_sec * SECOND + time.tv_nsec;
}

static inline struct timespec span(long ns)
{
	return (struct timespec){ ns / SECOND, ns % SECOND };
}

static inline void burn(long ns)
{
	for (long end = now(CLOCK_THREAD_CPUTIME_ID) + ns; now(CLOCK_THREAD_CPUTIME_ID) < end;)
		;
}

static inline sigset_t block(int signo)
{
	sigset_t set;

	MUST(!sigemptyset(&set) && !sigaddset(&set, signo));
	MUST(!pthread_sigmask(SIG_BLOCK, &set, NULL));
	return set;
}

// Its si_signo is 0 if none comes in time.
static inline siginfo_t take(int signo, long ns)
{
	struct timespec limit = span(ns);
	sigset_t set = block(signo);
	siginfo_t info = {};

	MUST(sigtimedwait(&set, &info, &limit) == signo || errno == EAGAIN);
	return info;
}

static inline void *pages(size_t len, int flags)
{
	void *at = mmap(NULL, len, PROT_READ | PROT_WRITE, flags | MAP_ANONYMOUS, -1, 0);

	MUST(at != MAP_FAILED);
	return at;
}

static inline void rest_with(void (*look)(void))
{
	static bool is_said;

	if (!is_said)
		dprintf(1, "ready\n");
	is_said = true;
	do {
		if (look)
			look();
		MUST(!usleep(is_busy ? 20000 : 200000));
	} while (!is_busy && access("go", F_OK));
}

static inline void rest(void)
{
	rest_with(NULL);
}

static inline int suite(const struct test *tests, int count, char **argv)
{
	while (count && (!argv[1] || strcmp(tests[count - 1].name, argv[1])))
		count--;
	MUST(count);
	is_busy = argv[2];
	do
		tests[count - 1].run();
	while (access("go", F_OK));
	return dprintf(1, "ok\n") < 0;
}
