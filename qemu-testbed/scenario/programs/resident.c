// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// resident MB: fills memory with pages that all differ, and wakes every 5 ms. It prints a line when
// it is ready and after each signal, with the longest pause since the previous line in seconds.
// SIGUSR1 does nothing else; SIGUSR2 first changes 5 % of the pages. These are adjacent, because
// soft-dirty bits cannot tell the parts of a huge page apart.
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#define PAGE_WORDS 512

static double now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec + time.tv_nsec / 1e9;
}

int main(int argc, char **argv)
{
	size_t words = argc == 2 ? (size_t)atoi(argv[1]) << 17 : 0;
	volatile uint64_t *memory = malloc(words * sizeof(*memory));
	const struct timespec tick = { .tv_nsec = 5000000 };
	double longest = 0;
	sigset_t signals;

	if (!words || !memory)
		return 2;
	sigemptyset(&signals);
	sigaddset(&signals, SIGUSR1);
	sigaddset(&signals, SIGUSR2);
	sigprocmask(SIG_BLOCK, &signals, NULL);
	for (size_t i = 0; i < words; i++)
		memory[i] = i * 0x9e3779b97f4a7c15;
	for (;;) {
		int received = -1;

		dprintf(1, "%f\n", longest);
		longest = 0;
		for (double last = now(), time; received < 0; last = time) {
			received = sigtimedwait(&signals, NULL, &tick);
			time = now();
			if (time - last > longest)
				longest = time - last;
		}
		for (size_t i = 0; received == SIGUSR2 && i < words / 20; i += PAGE_WORDS)
			memory[i]++;
	}
}
