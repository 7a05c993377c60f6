// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Repeats eviction and swap-in with each of the module's allocations failing in turn: those for
 * faults, prefetching, recall and table growth. This includes faults in kernel mode, where a
 * failure would surface as EFAULT instead of being retried.
 */
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "swaptest.h"

#define PAGES 32ull

/* Swaps all pages in without accessing them. */
static void recall(char *m)
{
	u64 end = now_ns() + 60000000000ull, far;

	set("recall", 1);
	while ((far = far_of(m, PAGES)) && now_ns() < end)
		usleep(20000);
	/* Allow eviction again. */
	set("recall", 0);
	CHECK(far == 0);
}

/* The number of times that the page written to the pipe was swapped out. */
static u64 piped_far;

/* Makes the kernel read the page. */
static void sent_through_pipe(char *m, u64 at)
{
	static char copy[PAGE];
	int ends[2];

	piped_far += far_of(m + at * PAGE, 1);
	CHECK(pipe(ends) == 0);
	CHECK(write(ends[1], m + at * PAGE, PAGE) == (ssize_t)PAGE);
	CHECK(read(ends[0], copy, PAGE) == (ssize_t)PAGE);
	CHECK(wrong(copy, 1, SEED_AT(at)) == 0);
	close(ends[0]);
	close(ends[1]);
}

static void go_and_come(char *m)
{
	pid_t k;
	int w;

	CHECK(send_away(m, PAGES, PAGES * 3 / 4) >= PAGES * 3 / 4);
	/* Sequential access triggers prefetching. */
	CHECK(wrong(m, PAGES / 2, SEED) == 0);
	k = fork();
	if (!k)
		_exit(wrong(m + PAGES / 2 * PAGE, PAGES / 4, SEED_AT(PAGES / 2)) != 0);
	CHECK(waitpid(k, &w, 0) == k && w == 0);
	sent_through_pipe(m, PAGES - 1);
	recall(m);
	CHECK(wrong(m, PAGES, SEED) == 0);
}

void far_fails(void)
{
	char *m = map(PAGES, 0);
	u64 n = 0, left = 0;

	fill(m, PAGES, SEED);
	while (!left && !fails) {
		n = fail_next(n);
		fail_in(n);
		go_and_come(m);
		left = fail_left();
	}
	fail_in(0);
	printf("  allocations below number %lu failed\n", n);
	CHECK(n > PAGES / 2);
	CHECK(piped_far > 0);
	munmap(m, PAGES * PAGE);
}
