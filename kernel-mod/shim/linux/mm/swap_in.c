// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Migrates device pages to RAM by PFN, without a fault. The rmap finds all their mappings, even
 * after fork() or mremap(). A device page may have been freed and reused since its data was
 * requested, so its tag is checked once the page is locked.
 */
#include <linux/memcontrol.h>
#include <linux/mm.h>
#include <linux/mmap_lock.h>

#include "internal.h"

/*
 * Whether a fault has just migrated this locked page. It keeps its tag until it is freed, but its
 * charge has moved to the new page, and mem_cgroup_migrate() warns about a second migration.
 */
static bool swap_in_is_superseded(struct page *old)
{
	return !mem_cgroup_disabled() && !folio_memcg_charged(page_folio(old));
}

static void swap_in_set_dst(struct kpi_swap_in *batch)
{
	u64 i;

	for (i = 0; i < batch->pages; i++) {
		struct page *old = migrate_pfn_to_page(batch->src[i]);

		batch->dst[i] = 0;
		if (!old || !(batch->src[i] & MIGRATE_PFN_MIGRATE))
			continue;
		if (holon_pool_tag(old) != batch->tag[i] || swap_in_is_superseded(old))
			continue;
		get_page(batch->page[i]);
		lock_page(batch->page[i]);
		batch->dst[i] = migrate_pfn(page_to_pfn(batch->page[i]));
	}
}

/*
 * Consumes the caller's reference to each migrated page, and returns their number. The reference
 * from swap_in_set_dst() lasts until migrate_device_finalize() has mapped the page.
 */
static long swap_in_consume_pages(struct kpi_swap_in *batch)
{
	long migrated = 0;
	u64 i;

	for (i = 0; i < batch->pages; i++) {
		if (!batch->dst[i] || !(batch->src[i] & MIGRATE_PFN_MIGRATE))
			continue;
		put_page(batch->page[i]);
		batch->page[i] = NULL;
		migrated++;
	}
	return migrated;
}

long kpi_mm_swap_in(struct kpi_swap_in *batch)
{
	unsigned long *src = (unsigned long *)batch->src;
	unsigned long *dst = (unsigned long *)batch->dst;
	long migrated;
	u64 i;
	int rc;

	if (batch->pages > KPI_MM_BATCH_MAX)
		return -EINVAL;
	for (i = 0; i < batch->pages; i++)
		if (!holon_pool_contains(batch->pfn[i]))
			return -EINVAL;
	memcpy(batch->src, batch->pfn, batch->pages * sizeof(*batch->src));
	rc = migrate_device_pfns(src, batch->pages);
	if (rc)
		return rc;
	swap_in_set_dst(batch);
	migrate_device_pages(src, dst, batch->pages);
	migrated = swap_in_consume_pages(batch);
	migrate_device_finalize(src, dst, batch->pages);
	return migrated;
}

/* Whether `old` is huge and has the expected tag. The caller's reference prevents a split. */
static bool huge_matches(const struct kpi_huge_args *huge, struct page *old)
{
	return old && folio_nr_pages(page_folio(old)) == HOLON_HUGE_NR &&
	       holon_pool_tag(old) == huge->tag;
}

int kpi_mm_swap_in_huge(struct kpi_huge_args *huge)
{
	unsigned long *src = (unsigned long *)huge->src;
	unsigned long *dst = (unsigned long *)huge->dst;
	int migrated, rc;

	if (!IS_ALIGNED(huge->pfn, HOLON_HUGE_NR) || !holon_pool_contains(huge->pfn))
		return -EINVAL;
	if (page_ref_count(huge->page) != 1)
		return 2;
	memset(src, 0, HOLON_HUGE_NR * sizeof(*src));
	memset(dst, 0, HOLON_HUGE_NR * sizeof(*dst));
	rc = migrate_device_range(src, huge->pfn, HOLON_HUGE_NR);
	if (rc)
		return rc;
	if ((src[0] & MIGRATE_PFN_MIGRATE) && huge_matches(huge, migrate_pfn_to_page(src[0])) &&
	    !swap_in_is_superseded(migrate_pfn_to_page(src[0]))) {
		get_page(huge->page);
		lock_page(huge->page);
		dst[0] = migrate_pfn(page_to_pfn(huge->page)) | MIGRATE_PFN_COMPOUND;
	}
	migrate_device_pages(src, dst, HOLON_HUGE_NR);
	migrated = dst[0] && (src[0] & MIGRATE_PFN_MIGRATE);
	if (migrated) {
		/* Consume the caller's reference. Finalizing drops the one taken above. */
		put_page(huge->page);
		huge->page = NULL;
	}
	migrate_device_finalize(src, dst, HOLON_HUGE_NR);
	return migrated;
}

/* Reads folio->index. Returns false if the huge page has been freed, reused or split. */
static bool huge_index(const struct kpi_huge_args *huge, pgoff_t *index)
{
	struct folio *folio = (struct folio *)pfn_to_page(huge->pfn);
	bool found;

	if (!folio_try_get(folio))
		return false;
	found = huge_matches(huge, &folio->page);
	*index = folio->index;
	folio_put(folio);
	return found;
}

/*
 * Runs a migration without destination pages over the range in which this VMA could map the huge
 * page. Without MIGRATE_VMA_SELECT_COMPOUND, migrate_vma_setup() splits the folios that it finds.
 */
static void huge_split_in_vma(struct vm_area_struct *vma, pgoff_t index, struct kpi_huge_args *huge)
{
	pgoff_t first = max(index, vma->vm_pgoff);
	pgoff_t end = min(index + HOLON_HUGE_NR, vma->vm_pgoff + vma_pages(vma));
	struct migrate_vma args = {
		.vma = vma,
		.start = vma->vm_start + (first - vma->vm_pgoff) * PAGE_SIZE,
		.end = vma->vm_start + (end - vma->vm_pgoff) * PAGE_SIZE,
		.src = (unsigned long *)huge->src,
		.dst = (unsigned long *)huge->dst,
		.pgmap_owner = holon_pool_owner(),
		.flags = MIGRATE_VMA_SELECT_DEVICE_PRIVATE,
	};

	if (first >= end || migrate_vma_setup(&args))
		return;
	migrate_vma_pages(&args);
	migrate_vma_finalize(&args);
}

int kpi_mm_split(struct mm_struct *mm, struct kpi_huge_args *huge)
{
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, 0);
	pgoff_t index;

	if (!IS_ALIGNED(huge->pfn, HOLON_HUGE_NR) || !holon_pool_contains(huge->pfn))
		return -EINVAL;
	if (!huge_index(huge, &index))
		return -ENOENT;
	if (!mmap_read_trylock(mm))
		return -EAGAIN;
	/* mremap() preserves page offsets, so the index locates the page even in a moved VMA. */
	for_each_vma(vmi, vma)
		if (vma_is_anonymous(vma))
			huge_split_in_vma(vma, index, huge);
	mmap_read_unlock(mm);
	return huge_index(huge, &index) ? -ENOENT : 0;
}
