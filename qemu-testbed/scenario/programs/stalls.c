// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// stalls MEGABYTES: fills memory with a pattern, wakes up every 100 ms, and measures its longest
// sleep between SIGUSR2 and SIGUSR1. It reports through its name, so that it needs no file on any
// node: "stalls-ready", and then "stalls=MILLISECONDS", or "stalls=bad" if its memory has changed.
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

// Much more frequent wake-ups of 20 instances would fill an emulated CPU.
#define PERIOD_MS 100
#define PATTERN 0x5DEECE66DULL

static volatile sig_atomic_t last_signal;

static void on_signal(int number)
{
	last_signal = number;
}

// The other clocks do not continue on another node after a restore by CRIU.
static int64_t now_ms(void)
{
	struct timespec now;

	clock_gettime(CLOCK_REALTIME, &now);
	return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

int main(int argc, char **argv)
{
	size_t words = argc == 2 ? (strtoul(argv[1], NULL, 0) << 20) / sizeof(uint64_t) : 0;
	volatile uint64_t *memory = malloc(words * sizeof(uint64_t));
	int64_t longest = 0;
	char result[32];

	if (!words || !memory) {
		fprintf(stderr, "usage: stalls MEGABYTES\n");
		return 2;
	}
	for (size_t i = 0; i < words; i++)
		memory[i] = i ^ PATTERN;
	signal(SIGUSR1, on_signal);
	signal(SIGUSR2, on_signal);
	prctl(PR_SET_NAME, "stalls-ready");
	while (!last_signal)
		sleep(1);
	for (int64_t before = now_ms(), after; last_signal != SIGUSR1; before = after) {
		usleep(PERIOD_MS * 1000);
		after = now_ms();
		if (after - before > longest)
			longest = after - before;
	}
	// The check would delay the instances that are still measuring.
	sleep(1);
	snprintf(result, sizeof(result), "stalls=%ld", (long)longest);
	while (words && memory[words - 1] == ((words - 1) ^ PATTERN))
		words--;
	prctl(PR_SET_NAME, words ? "stalls=bad" : result);
	for (;;)
		pause();
}
