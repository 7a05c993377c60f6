// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// prefork MEGABYTES: five forked workers share memory, as those of a prefork server do.
//
// The parent unmaps the memory, so that the last worker on a node writes to it in place. Each
// worker prints "ok 0" at first. After its Nth SIGUSR1, it writes to a few pages, checks every
// byte, and prints "ok N" or "bad".
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#define PAGE_WORDS 512
#define WORKERS 5
#define ROUNDS_MAX 8
#define WRITTEN_PAGES 4

static void on_usr1(int number)
{
	(void)number;
}

// Differs between runs, so that a page of an earlier one is noticed.
static uint64_t base;

static void fill(uint64_t *memory, size_t page, uint64_t salt)
{
	for (size_t i = page * PAGE_WORDS; i < (page + 1) * PAGE_WORDS; i++)
		memory[i] = base + (salt << 40) + i;
}

static int is_right(const volatile uint64_t *memory, size_t page, uint64_t salt)
{
	for (size_t i = page * PAGE_WORDS; i < (page + 1) * PAGE_WORDS; i++)
		if (memory[i] != base + (salt << 40) + i)
			return 0;
	return 1;
}

static int work(uint64_t *memory, size_t pages, unsigned worker)
{
	uint8_t *salts = calloc(pages, 1);
	sigset_t none;

	if (!salts)
		return 1;
	sigemptyset(&none);
	for (unsigned round = 0; round < ROUNDS_MAX; round++) {
		const unsigned salt = round * WORKERS + worker;

		printf("ok %u\n", round);
		sigsuspend(&none);
		for (size_t i = 0; i < WRITTEN_PAGES; i++) {
			const size_t page = (i * pages / WRITTEN_PAGES + salt) % pages;

			salts[page] = salt + 1;
			fill(memory, page, salts[page]);
		}
		for (size_t page = 0; page < pages; page++) {
			if (!is_right(memory, page, salts[page])) {
				printf("bad page %zu of worker %u\n", page, worker);
				return 1;
			}
		}
	}
	return 0;
}

int main(int argc, char **argv)
{
	if (argc != 2) {
		fprintf(stderr, "usage: prefork MEGABYTES\n");
		return 2;
	}
	const size_t len = strtoul(argv[1], NULL, 0) << 20;
	const size_t pages = len / (PAGE_WORDS * sizeof(uint64_t));
	uint64_t *memory =
		mmap(NULL, len, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	sigset_t usr1;

	if (memory == MAP_FAILED) {
		perror("mmap");
		return 1;
	}
	base = (uintptr_t)memory * 0x9E3779B97F4A7C15ULL;
	for (size_t page = 0; page < pages; page++)
		fill(memory, page, 0);
	sigemptyset(&usr1);
	sigaddset(&usr1, SIGUSR1);
	sigprocmask(SIG_BLOCK, &usr1, NULL);
	signal(SIGUSR1, on_usr1);
	setlinebuf(stdout);
	for (unsigned worker = 0; worker < WORKERS; worker++)
		if (fork() == 0)
			return work(memory, pages, worker);
	munmap(memory, len);
	for (;;)
		pause();
}
