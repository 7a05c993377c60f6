// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Declarations for the post-copy tests. `dev` is /dev/holon of a module built with self-tests, and
 * `fails` counts the failed checks.
 */
#ifndef MEMTEST_H
#define MEMTEST_H

#include <errno.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/types.h>

typedef uint64_t u64;

struct self_test {
	u64 op;
	u64 arg[5];
};

enum {
	SOURCE = 1, TARGET, INSERT, START, STAT, WAIT, DROP, OPEN, DROP_SOURCE, PEER_DOWN, PLACES,
	COUNT, LOSS, NO_HUGE
};

#define PAGE 4096ull
/* The loopback slot, through which a node reaches itself. */
#define LOOP 63
/* The address of the test memory in every process. */
#define AT ((char *)0x100000000000ull)

/* The seed increment per page, the seed of every source, and the seed of its page i. */
#define PAGE_STEP 1000003
#define SEED 7ull
#define SEED_AT(i) (SEED + (i) * PAGE_STEP)

extern int dev;
extern int fails;

#define CHECK(x)                                                                        \
	do {                                                                            \
		if (!(x)) {                                                             \
			printf("FAIL %s:%d %s (%s)\n", __func__, __LINE__, #x,          \
			       strerror(errno));                                        \
			fails++;                                                        \
		}                                                                       \
	} while (0)

/*
 * harness.c: makes a self-test ioctl. An error is stored in *rc, or fails the test if rc is NULL.
 */
struct self_test call(int op, u64 a, u64 b, u64 c, u64 d, int *rc);
u64 now_ns(void);
/* Prints how long a test took since `began_ns`, if it was slow. */
void note_time(const char *test, u64 began_ns);

/* Writes `text` to an existing file. Returns nonzero on success. */
int put(const char *file, const char *text);
/* Opens an unlinked temporary file on a disk, so that it supports direct I/O. */
int scratch(u64 pages, int flags);

/* Writes and reads a sysctl in /proc/sys/holon/swap. */
void set(const char *name, u64 value);
u64 get(const char *name);

/* Makes the module's nth allocation from now fail (0: none), and reads the remaining count. */
void fail_in(u64 n);
u64 fail_left(void);
u64 fail_next(u64 n);

/* Maps anonymous memory at AT. */
char *map(u64 pages, int huge);
/* Returns word j of the pattern that starts with `base`. One page in four is incompressible. */
u64 word(u64 base, u64 j);
void fill(char *p, u64 pages, u64 seed);
u64 wrong(char *p, u64 pages, u64 seed);

/* A child process whose address space is a post-copy source. */
struct source {
	pid_t pid;
	u64 id;
};

struct source source_of(void (*make)(u64), u64 pages, int slot, int open);
void make_filled(u64 pages);
void make_filled_huge(u64 pages);
void end(struct source s);

/* A target in this process. `over` is 0 to fill holes, 1 to replace pages, or AS_HUGE. */
#define AS_HUGE 2
u64 target_of(u64 id, int slot, u64 pages, int over, u64 *ns);
struct self_test stat_of(u64 t);
void over(u64 t);

/* A source and its target, both on this node. */
struct moved {
	struct source source;
	char *at;
	u64 pages;
	u64 target;
};

struct moved moved_as(void (*make)(u64), u64 pages, int open, int over);
struct moved moved_from(void (*make)(u64), u64 pages, int open);
void fetch_all(u64 t);
void finish(struct moved m);

/* bus() returns whether reading `p` raises SIGBUS. Call catch_bus() first. */
void catch_bus(void);
int bus(char *p);

/* access.c: a process's own operations on unfetched pages. */
void basic(int huge);
void child_of(int late_write);
void moved_mapping(void);
void unmapped(void);
void discarded(int huge);
void exits(int huge);
void kernel_access(void);
void advice(void);

/* use.c: direct I/O, pins, ptrace and OOM kills. */
void direct_io(void);
void pinned(void);
void traced(void);
void killed(void);

/* loss.c: unavailable pages. */
void lost(int running);
void closed(void);
void core_dump(void);
void called_off(void);

/* pagemap.c: finding pages on the source and inserting them on the target. */
void holes(void);
void occupied(void);
void many_pages(int huge);
void swapped(void);
void written(void);
void zeroed(void);

/* huge.c: huge pages. */
void huge_back(int none);
void huge_fault(void);
void huge_child(int late_write);
void huge_parts(void);
void collapsed(void);
void huge_anew(void);
void huge_moved(u64 by, int none);
void huge_race(void);

/* load.c: concurrency. */
void all_at_once(struct moved v);
void race(u64 pages, u64 loss);
void crowd(int count);

/* shortage.c: allocation failures and cgroup limits. */
void short_of_memory(void);
void limited(void);

/* nodes.c: source and target on two nodes. */
void serve(int slot, u64 pages);
void take(int slot, u64 id, u64 pages);
void take_slowly(int slot, u64 id, u64 pages);

#endif
