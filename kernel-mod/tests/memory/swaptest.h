// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Declarations for the remote swap tests. A "far" page is one that is swapped out. */
#ifndef SWAPTEST_H
#define SWAPTEST_H

#include "memtest.h"

/* Older C libraries lack this. */
#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25
#endif

/* The number of pages that the current test uses: LARGE, or SMALL for most of `swaptest brief`. */
#define LARGE 1024ull
#define SMALL 256ull
#define N test_pages
extern u64 test_pages;

/* swap_far.c: counts the swapped pages in a range. */
u64 far_of(char *p, u64 pages);
/* Forces eviction for up to 30 s, until `wanted` pages are swapped out. Returns their number. */
u64 send_away(char *p, u64 pages, u64 wanted);
/* Maps and fills memory, and evicts at least 90% of it. */
char *far_memory(u64 pages, int huge);
/* Unmaps N pages. */
void drop(char *m);
/* Evicts a new control mapping, so that older evictable pages would have been evicted too. */
void press(u64 pages);

/* swap_use.c: interaction with other memory management features. */
void far_direct_io(void);
void far_ring(void);
void far_splices(void);
void far_locks_all(void);
void far_merges(void);
void far_watched(void);
void far_frees(void);
void far_collapses(void);
void far_pages_out(void);
void far_frees_tables(void);

/* swap_fail.c: allocation failures. Needs a module built with self-tests. */
void far_fails(void);

/* swap_tasks.c: tests with several processes. */
void far_dumps(void);
void far_traces(void);
void far_copies(void);
void far_shared(void);
void far_killed(void);
void far_names(void);
/* The part of far_names() that runs after execve(). */
int names(void);

#endif
