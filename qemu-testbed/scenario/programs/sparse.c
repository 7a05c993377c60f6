// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// sparse [DENSE_MIB]: scatters pages over large mappings, or else fills one. It says "ready", adds
// pages between the others until SIGUSR1, and then checks that exactly these are populated.
#include "suite.h"

#define MIB (1L << 20)
#define GUARD_INSTALL 102
#define STEP_NS (20 * MS)

// Every `stride`th page is written.
struct area {
	char *start;
	long count, stride;
};

// A private mapping of the program's file.
static char data[2 * MIB] __attribute__((aligned(PAGE))) = { 1 };

static long *word(const struct area *area, long index)
{
	return (long *)(area->start + index * area->stride * PAGE);
}

static struct area filled(struct area area)
{
	for (long i = 0; i < area.count; i++)
		*word(&area, i) = (long)word(&area, i);
	return area;
}

static struct area reserved(long count, long stride, int advice)
{
	char *start = pages(count * stride * PAGE, MAP_PRIVATE | MAP_NORESERVE);

	MUST(!madvise(start, count * stride * PAGE, advice));
	return (struct area){ start, count, stride };
}

// Whether the page has a private copy, in memory or not.
static bool is_private(int pagemap, const char *page)
{
	unsigned long entry;

	MUST(pread(pagemap, &entry, 8, (unsigned long)page / PAGE * 8) == 8);
	return entry >> 62 && !(entry >> 61 & 1);
}

static void check(const struct area *area)
{
	const int pagemap = open("/proc/self/pagemap", O_RDONLY);

	for (long i = 0; i < area->count; i++) {
		MUST(*word(area, i) == (long)word(area, i));
		MUST(area->stride == 1 || !is_private(pagemap, (char *)word(area, i) + PAGE));
	}
	MUST(!close(pagemap));
}

static void be_dense(long mib)
{
	const struct area all = filled(reserved(mib * MIB / PAGE, 1, MADV_HUGEPAGE));

	dprintf(1, "ready\n");
	while (!take(SIGUSR1, SECOND).si_signo)
		;
	check(&all);
}

static void be_sparse(void)
{
	const struct area near = filled(reserved(6000, 4, MADV_NOHUGEPAGE));
	// 16 TiB, with two page tables for each page.
	const struct area far = filled(reserved(512, 32768 * MIB / PAGE, MADV_NOHUGEPAGE));
	const struct area file = filled((struct area){ data, sizeof(data) / PAGE / 2, 2 });
	struct area added = { near.start + 2 * PAGE, 0, near.stride };
	char *guard = far.start + far.count * far.stride * PAGE - PAGE;

	MUST(!madvise(guard, PAGE, GUARD_INSTALL));
	// This needs a swap device.
	MUST(!madvise(near.start, MIB, MADV_PAGEOUT));
	dprintf(1, "ready\n");
	while (!take(SIGUSR1, STEP_NS).si_signo) {
		if (added.count == near.count)
			continue;
		*word(&added, added.count) = (long)word(&added, added.count);
		added.count++;
	}
	check(&near);
	check(&far);
	check(&file);
	check(&added);
	MUST(access(guard, F_OK) && errno == EFAULT);
}

int main(int argc, char **argv)
{
	block(SIGUSR1);
	if (argc > 1)
		be_dense(atol(argv[1]));
	else
		be_sparse();
	return dprintf(1, "ok\n") < 0;
}
