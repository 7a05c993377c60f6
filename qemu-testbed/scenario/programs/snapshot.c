// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// snapshot MEGABYTES [PAUSE_MS]
//     Checks and rewrites a counter in each page, in every round, so a restored copy fails unless
//     all its pages are from one instant. Meanwhile it waits in system calls, queues signals and
//     reaps children, and fails if any of that shows a disturbance. It says "ready", and after
//     SIGUSR1 "intact".
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/signalfd.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) ((condition) ? (void)0 : err(1, "line %d: %s", __LINE__, #condition))
#define PAGE 4096L
#define HUGE (2L << 20)
#define SPARSE (64L << 30)
#define RW (PROT_READ | PROT_WRITE)

static struct region {
	char *start;
	long len;
} regions[5];
static char *sparse, *hidden, *of_file;
static int through[2];

static char *map(long len, int advice)
{
	char *start = mmap(NULL, len, RW, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);

	CHECK(start != MAP_FAILED && !madvise(start, len, advice));
	return start;
}

static void set_up(long len)
{
	const int program = open("/proc/self/exe", O_RDONLY);
	char *huge = map(len / 2 + HUGE, MADV_HUGEPAGE);

	of_file = mmap(NULL, 2 * PAGE, RW, MAP_PRIVATE, program, 0);
	CHECK(of_file != MAP_FAILED && !close(program) && !pipe(through));
	memset(of_file, 0, 2 * PAGE);
	regions[0] = (struct region){ map(len / 2, MADV_DONTFORK), len / 2 };
	regions[1] = (struct region){ huge + (-(long)huge & (HUGE - 1)), len / 2 };
	regions[2] = (struct region){ map(8 * PAGE, MADV_NORMAL), 8 * PAGE };
	regions[3] = (struct region){ map(PAGE, MADV_WIPEONFORK), PAGE };
	regions[4] = (struct region){ of_file + PAGE, PAGE };
	// A fork would write-protect the pages too, and hide a snapshot that fails to.
	CHECK(!madvise(huge, len / 2 + HUGE, MADV_DONTFORK));
	CHECK(!madvise(regions[0].start, len / 2, MADV_NOHUGEPAGE));
	memset(regions[1].start, 0, len / 2);
	sparse = map(SPARSE, MADV_NOHUGEPAGE);
	hidden = map(PAGE, MADV_NORMAL);
	sparse[SPARSE / 2] = *hidden = 7;
	CHECK(!mprotect(hidden, PAGE, PROT_NONE));
}

static void advance(struct region region, long round)
{
	for (char *page = region.start; page < region.start + region.len; page += PAGE) {
		const long next = (long)page + round + 1;

		CHECK(*(long *)page == (round ? next - 1 : 0));
		// The kernel's own stores have to respect the snapshot too.
		if (page == region.start)
			CHECK(write(through[1], &next, 8) == 8 && read(through[0], page, 8) == 8);
		else
			*(long *)page = next;
	}
}

static void *wait_in_calls(void *unused)
{
	const int epoll = epoll_create1(0);
	struct epoll_event event;

	for (;;) {
		CHECK(!usleep(150000));
		CHECK(!poll(NULL, 0, 150));
		CHECK(!epoll_wait(epoll, &event, 1, 150));
	}
	return unused;
}

static void *reap_children(void *signals)
{
	for (int count = 0;; count++) {
		const pid_t child = fork();
		siginfo_t info;
		int status;

		if (!child)
			_exit(sigqueue(getppid(), SIGRTMIN, (union sigval){ count }) ||
			      usleep(500000) || sparse[SPARSE / 2] != 7);
		CHECK(waitpid(-1, &status, __WALL) == child && !status);
		CHECK(sigwaitinfo(signals, &info) == SIGRTMIN && info.si_int == count);
	}
	return NULL;
}

static void check_untouched(void)
{
	unsigned char is_mapped;

	CHECK(!mincore(sparse + SPARSE / 2 + PAGE, PAGE, &is_mapped) && !is_mapped);
	CHECK(!mprotect(hidden, PAGE, PROT_READ) && *hidden == 7);
	CHECK(!*of_file && sparse[SPARSE / 2] == 7);
}

int main(int argc, char **argv)
{
	static sigset_t queued, ending;
	pthread_t thread;

	CHECK(argc > 1);
	set_up(atol(argv[1]) << 20);
	sigaddset(&queued, SIGRTMIN);
	sigaddset(&ending, SIGUSR1);
	CHECK(!sigprocmask(SIG_BLOCK, &queued, NULL) && !sigprocmask(SIG_BLOCK, &ending, NULL));
	CHECK(!pthread_create(&thread, NULL, wait_in_calls, NULL));
	CHECK(!pthread_create(&thread, NULL, reap_children, &queued));
	struct pollfd end = { signalfd(-1, &ending, 0), POLLIN, 0 };

	for (long round = 0;; round++) {
		for (size_t i = 0; i < sizeof(regions) / sizeof(*regions); i++)
			advance(regions[i], round);
		if (!round)
			dprintf(1, "ready\n");
		if (end.revents)
			break;
		CHECK(poll(&end, 1, argc > 2 ? atoi(argv[2]) : 100) >= 0);
	}
	check_untouched();
	dprintf(1, "intact\n");
	return 0;
}
