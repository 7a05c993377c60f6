// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// sweep private|shared|idle MEGABYTES: measures how long a move keeps a program from its memory.
//
// It fills the memory with incompressible data, prints "ready", and keeps checking one word of each
// page. After SIGUSR1, it prints the seconds of the two slowest consecutive passes, because a move
// can come in the middle of one. With "idle", the memory is private and unused until the signal.
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define PAGE_WORDS 512
#define REST_US 10000

static volatile sig_atomic_t asked;

static void on_usr1(int number)
{
	(void)number;
	asked = 1;
}

static uint64_t word(uint64_t index)
{
	const uint64_t mixed = (index + 1) * 0x9E3779B97F4A7C15ULL;

	return (mixed ^ mixed >> 31) * 0xBF58476D1CE4E5B9ULL;
}

static double now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec + time.tv_nsec / 1e9;
}

static void sweep(const volatile uint64_t *memory, size_t words)
{
	double previous = now(), earlier = previous, longest = 0;

	for (int is_last = 0; !is_last; usleep(REST_US)) {
		is_last = asked;
		for (size_t i = 0; i < words; i += PAGE_WORDS) {
			if (memory[i] != word(i)) {
				printf("bad page %zu\n", i / PAGE_WORDS);
				return;
			}
		}
		const double ended = now();

		if (ended - earlier > longest)
			longest = ended - earlier;
		earlier = previous;
		previous = ended;
	}
	printf("%f\n", longest);
}

int main(int argc, char **argv)
{
	if (argc != 3) {
		fprintf(stderr, "usage: sweep private|shared|idle MEGABYTES\n");
		return 2;
	}
	const size_t len = strtoul(argv[2], NULL, 0) << 20, words = len / sizeof(uint64_t);
	const int flags = strcmp(argv[1], "shared") ? MAP_PRIVATE : MAP_SHARED;
	uint64_t *memory = mmap(NULL, len, PROT_READ | PROT_WRITE, flags | MAP_ANONYMOUS, -1, 0);

	if (memory == MAP_FAILED) {
		perror("mmap");
		return 1;
	}
	for (size_t i = 0; i < words; i++)
		memory[i] = word(i);
	signal(SIGUSR1, on_usr1);
	setlinebuf(stdout);
	puts("ready");
	while (!strcmp(argv[1], "idle") && !asked)
		sleep(1);
	sweep(memory, words);
	// A FIFO keeps the result only while it is open.
	pause();
	return 0;
}
