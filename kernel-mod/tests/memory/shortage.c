// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Repeats post-copy with each of the module's allocations failing in turn: those for insertion, for
 * faults and for the background fetch.
 */
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "memtest.h"

/* Every page needs an allocation, so this is roughly the number of runs. */
#define PAGES 48

#define GROUPS "/sys/fs/cgroup/"
#define GROUP GROUPS "memtest/"

/* Aborts the move, as migration does when insertion fails. */
static void call_off(struct source source, const u64 *target)
{
	if (target)
		call(DROP, *target, 0, 0, 0, NULL);
	call(DROP_SOURCE, source.id, 0, 0, 0, NULL);
}

/* Runs post-copy with the nth allocation failing. Returns nonzero if that was never reached. */
static u64 moved_short(u64 n)
{
	struct source source = source_of(make_filled, PAGES, LOOP, 1);
	char *m = map(PAGES, 0);
	u64 t, left;
	int made, put;

	fail_in(n);
	t = call(TARGET, source.id, LOOP, 0, 0, &made).arg[0];
	CHECK(made == 0 || made == -ENOMEM);
	put = made;
	if (!made)
		call(INSERT, t, (u64)m, PAGES, 0, &put);
	CHECK(put == 0 || put == -ENOMEM);
	if (!put) {
		CHECK(wrong(m, PAGES / 2, SEED) == 0);
		fetch_all(t);
		CHECK(wrong(m, PAGES, SEED) == 0);
	}
	left = fail_left();
	fail_in(0);
	munmap(m, PAGES * PAGE);
	if (put)
		call_off(source, made ? NULL : &t);
	else
		over(t);
	end(source);
	return left;
}

void short_of_memory(void)
{
	u64 n = fail_next(0);

	/* Other processes can affect the count, so stop only after two runs without a failure. */
	while (!fails && (!moved_short(n) || !moved_short(n)))
		n = fail_next(n);
	printf("  allocations below number %lu failed\n", n);
	CHECK(n > PAGES);
}

/* Insertion beyond memory.max is refused, because the charge would cause an OOM kill. */
void limited(void)
{
	u64 pages = 4096, t;
	struct source source = source_of(make_filled, pages, LOOP, 1);
	char *m = map(pages, 0);
	int rc;

	CHECK(mkdir(GROUP, 0755) == 0 && put(GROUP "memory.max", "8M"));
	CHECK(put(GROUP "cgroup.procs", "0"));
	t = call(TARGET, source.id, LOOP, 0, 0, NULL).arg[0];
	call(INSERT, t, (u64)m, pages, 0, &rc);
	CHECK(rc == -ENOMEM);
	call_off(source, &t);
	CHECK(put(GROUPS "cgroup.procs", "0") && rmdir(GROUP) == 0);
	munmap(m, pages * PAGE);
	end(source);
}
