// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads the pages of a process that has left, for the node where it is now. */
#include <linux/mm.h>
#include <linux/mmap_lock.h>
#include <linux/oom.h>
#include <linux/sched/mm.h>

#include "internal.h"

/* Never content of shared or device mappings: they did not move. */
static bool peek_allowed(struct vm_area_struct *vma)
{
	return vma && !(vma->vm_flags & (VM_SHARED | VM_SPECIAL | VM_HUGETLB));
}

/*
 * Who else could write to an anonymous page: a device or a kernel thread that has
 * it pinned.  One that a sibling has too since a fork is copied before it writes,
 * as we have a reference.  A page of a file belongs to others.
 */
static u8 peek_data(struct page *page)
{
	struct folio *folio = page_folio(page);

	if (folio_test_anon(folio) && !folio_test_ksm(folio) && !folio_maybe_dma_pinned(folio))
		return KPI_PEEK_STABLE;
	return KPI_PEEK_DATA;
}

/* What the page at `at` is.  With neither DATA nor STILL no reference is kept. */
static u8 peek_kind(struct vm_area_struct *vma, struct page *page)
{
	if (PageAnon(page) || !vma_is_anonymous(vma))
		return peek_data(page);
	/* Nothing else than the zero page is in a hole of anonymous memory. */
	put_page(page);
	return KPI_PEEK_ZERO;
}

static u8 peek_one(struct mm_struct *mm, u64 addr, struct page **page)
{
	struct vm_area_struct *vma = vma_lookup(mm, addr);
	long rc;

	if (!peek_allowed(vma))
		return KPI_PEEK_UNAVAILABLE;
	/*
	 * Without FOLL_DUMP: that one says the same of a hole and of a page
	 * that could not be read back, and the latter must not become zeros.
	 */
	rc = get_user_pages_remote(mm, addr, 1, FOLL_FORCE | FOLL_NOWAIT, page, NULL);
	if (rc == 1)
		return peek_kind(vma, *page);
	/* Too little memory to read it back, or a signal, says nothing of the page. */
	return !rc || rc == -ENOMEM || rc == -EINTR ? KPI_PEEK_PENDING : KPI_PEEK_UNAVAILABLE;
}

/* The out-of-memory killer takes pages away and leaves holes. */
static bool peek_mm_is_unstable(struct mm_struct *mm)
{
	return check_stable_address_space(mm) != 0;
}

static void peek_discard(struct page **page, u8 *kind, u64 pages)
{
	u64 i;

	for (i = 0; i < pages; i++) {
		if (kind[i] == KPI_PEEK_DATA || kind[i] == KPI_PEEK_STABLE)
			put_page(page[i]);
		kind[i] = KPI_PEEK_UNAVAILABLE;
	}
}

int kpi_mm_peek(struct mm_struct *mm, u64 start, u64 pages, struct page **page, u8 *kind)
{
	u64 i;

	if (mmap_read_lock_killable(mm))
		return -EINTR;
	for (i = 0; i < pages; i++)
		kind[i] = peek_one(mm, start + i * PAGE_SIZE, &page[i]);
	mmap_read_unlock(mm);
	if (peek_mm_is_unstable(mm))
		peek_discard(page, kind, pages);
	return 0;
}

void kpi_mm_get(struct mm_struct *mm)
{
	mmget(mm);
}

void kpi_mm_put(struct mm_struct *mm)
{
	mmput(mm);
}

void kpi_mm_grab(struct mm_struct *mm)
{
	mmgrab(mm);
}

void kpi_mm_drop(struct mm_struct *mm)
{
	mmdrop(mm);
}

struct mm_struct *kpi_mm_current(void)
{
	return current->mm;
}
