// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// threads WORK MEGABYTES [KIB]: fills that much memory, prints "ready" and waits for SIGUSR1. Then
// it starts threads that work on the memory at once, prints what they found, and waits for its end.
//   scan     each of four reads every fourth page: they are neighbours all the time
//   discard  one reads a page, and while it waits for it another gives the KIB around it back to
//            the kernel: from then on they are zeros
//   map      two read all of it, and so wait for the same page; "mapped" says that a third could
//            map memory meanwhile. All that the program itself needs is locked: it stays here
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define PAGE 4096ul
#define PAGE_WORDS (PAGE / sizeof(uint64_t))
#define HUGE (2ul << 20)
#define SCANNERS 4
#define MAPPINGS 100
/* Looks in a row at which a thread sleeps: then it does for long. */
#define ASLEEP 20
/* What is written where something was discarded. */
#define NEW 1ull

static uint64_t *memory;
static size_t words, unit;
static atomic_size_t wrong;

/* Never zero, and never NEW. */
static uint64_t word(size_t at)
{
	return (at + 2) * 0x9E3779B97F4A7C15ULL | 2;
}

static void tell_wrong(const char *what, size_t at)
{
	if (atomic_fetch_add(&wrong, 1) == 0) {
		printf("%s: word %zu is %016llx\n", what, at, (unsigned long long)memory[at]);
		fflush(stdout);
	}
}

static void *map_new(size_t bytes)
{
	const int prot = PROT_READ | PROT_WRITE, flags = MAP_PRIVATE | MAP_ANONYMOUS;
	void *new = mmap(NULL, bytes, prot, flags, -1, 0);

	if (new == MAP_FAILED) {
		perror("mmap");
		exit(1);
	}
	return new;
}

static pthread_t start(void *(*work)(void *), void *arg)
{
	pthread_t thread;

	if (pthread_create(&thread, NULL, work, arg)) {
		perror("pthread_create");
		exit(1);
	}
	return thread;
}

static void *scanner(void *arg)
{
	for (size_t page = (uintptr_t)arg; page * PAGE_WORDS < words; page += SCANNERS)
		for (size_t at = page * PAGE_WORDS; at < (page + 1) * PAGE_WORDS; at++)
			if (memory[at] != word(at))
				tell_wrong("wrong", at);
	return NULL;
}

static void scan(void)
{
	pthread_t threads[SCANNERS];

	for (uintptr_t i = 0; i < SCANNERS; i++)
		threads[i] = start(scanner, (void *)i);
	for (int i = 0; i < SCANNERS; i++)
		pthread_join(threads[i], NULL);
	printf(wrong ? "bad\n" : "intact\n");
}

/* A thread that reads, and how far it is: units, counted from one. */
struct reader {
	atomic_int state;
	atomic_size_t reads, has_read, discarded;
};

static void open_state(struct reader *reader)
{
	int file = open("/proc/thread-self/syscall", O_RDONLY);

	if (file < 0)
		perror("/proc/thread-self/syscall");
	atomic_store(&reader->state, file < 0 ? -1 : file);
}

/*
 * Whether the reader sleeps outside a system call, and so in a page fault. Its stat file would be
 * too slow: away from home, reading that takes a round trip, as long as the fault itself.
 */
static int is_asleep(struct reader *reader)
{
	int file = atomic_load(&reader->state);
	char text[512] = "";

	if (file <= 0 || pread(file, text, sizeof(text) - 1, 0) <= 0)
		return 0;
	return !strncmp(text, "-1 ", 3);
}

static void *reads(void *arg)
{
	struct reader *reader = arg;

	open_state(reader);
	for (size_t n = 0; n * unit < words; n++) {
		size_t at = n * unit + unit / 2;
		volatile uint64_t *place = &memory[at];
		uint64_t seen;

		atomic_store(&reader->reads, n + 1);
		seen = *place;
		atomic_store(&reader->has_read, n + 1);
		if (seen && seen != word(at))
			tell_wrong("neither old nor zero", at);
		while (atomic_load(&reader->discarded) != n + 1)
			sched_yield();
		if (*place)
			tell_wrong("old after it was discarded", at);
		*place = NEW;
	}
	return NULL;
}

static void discard(void)
{
	struct reader reader = { 0 };
	pthread_t thread = start(reads, &reader);
	size_t amid = 0;

	for (size_t n = 0; n * unit < words; n++) {
		while (atomic_load(&reader.reads) != n + 1)
			sched_yield();
		while (atomic_load(&reader.has_read) != n + 1 && !is_asleep(&reader))
			;
		amid += atomic_load(&reader.has_read) != n + 1;
		if (madvise(memory + n * unit, unit * sizeof(uint64_t), MADV_DONTNEED))
			perror("madvise");
		atomic_store(&reader.discarded, n + 1);
	}
	pthread_join(thread, NULL);
	for (size_t at = 0; at < words; at++)
		if (memory[at] != (at % unit == unit / 2 ? NEW : 0))
			tell_wrong("not what was written last", at);
	printf("%s, %zu amid reads\n", wrong ? "bad" : "intact", amid);
}

static void *reads_all(void *arg)
{
	open_state(arg);
	for (size_t at = 0; at < words; at += PAGE_WORDS)
		if (*(volatile uint64_t *)&memory[at] != word(at))
			tell_wrong("wrong", at);
	atomic_store(&((struct reader *)arg)->has_read, 1);
	return NULL;
}

static void map(void)
{
	struct reader readers[2] = { 0 };
	pthread_t threads[2];

	for (int i = 0; i < 2; i++)
		threads[i] = start(reads_all, &readers[i]);
	for (int looks = 0; looks < ASLEEP && !atomic_load(&readers[0].has_read); usleep(1000))
		looks = is_asleep(&readers[0]) && is_asleep(&readers[1]) ? looks + 1 : 0;
	for (int i = 0; i < MAPPINGS; i++) {
		if (munmap(map_new(HUGE), HUGE))
			perror("munmap");
	}
	/* Not if nobody had to wait any more. */
	if (!atomic_load(&readers[0].has_read))
		printf("mapped\n");
	fflush(stdout);
	for (int i = 0; i < 2; i++)
		pthread_join(threads[i], NULL);
	printf(wrong ? "bad\n" : "intact\n");
}

static void on_usr1(int number)
{
	(void)number;
}

static void fill(size_t bytes)
{
	uintptr_t place = (uintptr_t)map_new(bytes + HUGE);

	memory = (uint64_t *)((place + HUGE - 1) & ~(HUGE - 1));
	words = bytes / sizeof(uint64_t);
	for (size_t at = 0; at < words; at++)
		memory[at] = word(at);
}

int main(int argc, char **argv)
{
	static const struct { const char *name; void (*run)(void); } works[] = {
		{ "scan", scan }, { "discard", discard }, { "map", map },
	};
	struct sigaction action = { .sa_handler = on_usr1 };
	sigset_t usr1, before;
	size_t work = 0;

	while (argc >= 3 && work < 3 && strcmp(works[work].name, argv[1]))
		work++;
	if (argc < 3 || work == 3) {
		fprintf(stderr, "usage: threads scan|discard|map MEGABYTES [KIB]\n");
		return 2;
	}
	unit = (argc > 3 ? strtoul(argv[3], NULL, 0) << 10 : PAGE) / sizeof(uint64_t);
	sigaction(SIGUSR1, &action, NULL);
	sigemptyset(&usr1);
	sigaddset(&usr1, SIGUSR1);
	sigprocmask(SIG_BLOCK, &usr1, &before);
	/* The heap has to be there to be locked: stdio and each new thread use it. */
	setvbuf(stdout, malloc(BUFSIZ), _IOFBF, BUFSIZ);
	if (works[work].run == map && mlockall(MCL_CURRENT)) {
		perror("mlockall");
		return 1;
	}
	fill(strtoul(argv[2], NULL, 0) << 20);
	printf("ready\n");
	fflush(stdout);
	sigsuspend(&before);
	works[work].run();
	fflush(stdout);
	for (;;)
		pause();
}
