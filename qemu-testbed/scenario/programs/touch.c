// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// touch [--spin] [--shared] MEGABYTES [THREADS PROCESSES FILES]: fills anonymous memory with a
// pattern, prints "ready PID", and waits to be killed. On SIGUSR1 it checks the whole pattern and
// prints "intact" or the first bad page. Nothing but registers and a few stack words changes after
// "ready". The additional threads and processes sleep.
//
// It wakes up often, so that its stack stays in use, but leaves the CPU to the emulator's other
// work. With --spin it never sleeps, which is how the benchmarks measure a move.
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

static volatile sig_atomic_t asked;

static void on_usr1(int number)
{
	(void)number;
	asked = 1;
}

static void check(const uint64_t *memory, size_t words)
{
	asked = 0;
	for (size_t i = 0; i < words; i++) {
		if (memory[i] != (i ^ 0x5DEECE66DULL)) {
			printf("bad page %zu\n", i * sizeof(uint64_t) / 4096);
			fflush(stdout);
			return;
		}
	}
	printf("intact\n");
	fflush(stdout);
}

static void *sleep_on(void *unused)
{
	for (;;)
		pause();
	return unused;
}

static void multiply(int threads, int processes, int files)
{
	pthread_t thread;

	while (--processes)
		if (!fork())
			sleep_on(NULL);
	while (--threads)
		if (pthread_create(&thread, NULL, sleep_on, NULL))
			abort();
	while (--files)
		if (open("/etc/passwd", O_RDONLY) < 0)
			abort();
}

int main(int argc, char **argv)
{
	struct sigaction action = { .sa_handler = on_usr1 };
	const int spins = argc > 1 && !strcmp(argv[1], "--spin");
	const int shares = argc > 1 + spins && !strcmp(argv[1 + spins], "--shared");

	argc -= spins + shares;
	argv += spins + shares;
	if (argc != 2 && argc != 5) {
		fprintf(stderr, "usage: touch [--spin] [--shared] MB [THREADS PROCESSES FILES]\n");
		return 2;
	}
	if (argc == 5)
		multiply(atoi(argv[2]), atoi(argv[3]), atoi(argv[4]));
	size_t words = strtoul(argv[1], NULL, 0) * 1048576 / sizeof(uint64_t);
	uint64_t *memory = mmap(NULL, words * sizeof(uint64_t), PROT_READ | PROT_WRITE,
				(shares ? MAP_SHARED : MAP_PRIVATE) | MAP_ANONYMOUS, -1, 0);
	if (memory == MAP_FAILED) {
		perror("mmap");
		return 1;
	}
	for (size_t i = 0; i < words; i++)
		memory[i] = i ^ 0x5DEECE66DULL;
	sigaction(SIGUSR1, &action, NULL);
	printf("ready %d\n", (int)getpid());
	fflush(stdout);
	for (volatile unsigned long count = 0;; count++) {
		if (asked)
			check(memory, words);
		if (!spins)
			usleep(20000);
	}
}
