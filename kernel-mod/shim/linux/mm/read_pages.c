// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads the memory that a migrated process has left on its source, to serve post-copy. */
#include <linux/mm.h>
#include <linux/mmap_lock.h>
#include <linux/oom.h>
#include <linux/sched/mm.h>

#include "internal.h"

/* Post-copy does not transfer shared, special or hugetlb mappings. */
static bool peek_allowed(struct vm_area_struct *vma)
{
	return vma && !(vma->vm_flags & (VM_SHARED | VM_SPECIAL | VM_HUGETLB));
}

/*
 * A page is stable if it cannot change while its process is stopped. That excludes the page cache
 * and pinned pages. Sharing after fork() is harmless: our reference prevents reuse of the page on a
 * write fault, so the other process gets a copy.
 */
static u8 peek_data(struct page *page)
{
	struct folio *folio = page_folio(page);

	if (folio_test_anon(folio) && !folio_test_ksm(folio) && !folio_maybe_dma_pinned(folio))
		return KPI_PEEK_STABLE;
	return KPI_PEEK_DATA;
}

static bool peek_is_all_zeros(struct page *page)
{
	return !memchr_inv(page_address(page), 0, PAGE_SIZE);
}

/* Classifies a page from GUP. Drops the reference if the result is KPI_PEEK_ZERO. */
static u8 peek_kind(struct vm_area_struct *vma, struct page *page)
{
	/* In an anonymous VMA, only the zero page and the huge zero page are not PageAnon(). */
	if (PageAnon(page) || !vma_is_anonymous(vma)) {
		const u8 kind = peek_data(page);

		/* One store populates a whole huge page, so much of a young heap is still zeros. */
		if (kind != KPI_PEEK_STABLE || !peek_is_all_zeros(page))
			return kind;
	}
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
	 * FOLL_DUMP would avoid mapping the zero page, but it returns -EFAULT both for a hole and
	 * for a page that could not be read back. A lost page must never be reported as zeros.
	 */
	rc = get_user_pages_remote(mm, addr, 1, FOLL_FORCE | FOLL_NOWAIT, page, NULL);
	if (rc == 1)
		return peek_kind(vma, *page);
	/* 0 means that the fault would block. Neither that nor these errors imply a lost page. */
	return !rc || rc == -ENOMEM || rc == -EINTR ? KPI_PEEK_PENDING : KPI_PEEK_UNAVAILABLE;
}

/* The OOM reaper leaves holes that would be mistaken for zero pages. Check after the lookup. */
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
