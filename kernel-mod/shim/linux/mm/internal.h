/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Helpers shared by the memory management shims. kpi_mm.h explains device pages and tags. */
#ifndef HOLON_MM_INTERNAL_H
#define HOLON_MM_INTERNAL_H

#include <linux/list.h>
#include <linux/memremap.h>
#include <linux/migrate.h>
#include <linux/mm.h>
#include <linux/spinlock.h>

#include "kpi.h"

/* The number of pages in a PMD-sized huge page. */
#define HOLON_HUGE_NR (1UL << HOLON_HUGE_ORDER)
#define HOLON_HUGE_ORDER (PMD_SHIFT - PAGE_SHIFT)

/* The dev_pagemap owner of all chunks, by which migrate_vma selects our device pages. */
void *holon_pool_owner(void);

/* Returns a locked device page with one reference, or NULL if the pool is empty. */
struct page *holon_pool_alloc(u64 tag);
/* Likewise for a huge page, whose subpage i gets tag + i. Needs a free, aligned block. */
struct page *holon_pool_alloc_huge(u64 tag);
u64 holon_pool_tag(const struct page *page);
/*
 * Returns the tag of the device page in a PTE, or 0 if it has none of ours. Unless the page table
 * lock is held, the page may have been reused and the tag is only a hint.
 */
u64 holon_pte_tag(pte_t pte);
/* Likewise for the head page in a PMD. */
u64 holon_pmd_tag(pmd_t pmd);
bool holon_pool_contains(unsigned long pfn);

/* Clears the tag of a page that was never mapped, so that freeing it reports tag 0. */
void holon_pool_clear_tag(struct page *page);

/* If not, remote swap leaves large folios alone, and every VMA in which one could appear. */
bool holon_evicts_large_folios(void);
/* Whether remote swap may evict pages of this VMA. False for NULL. */
bool holon_vma_evictable(struct vm_area_struct *vma);
/* True for argv and environment pages, which are never evicted because ps reads them. */
bool holon_is_arg_page(struct mm_struct *mm, unsigned long addr);
/*
 * Whether the PMD entry for `addr` exists and is not empty. The result applies to the whole aligned
 * block of *step bytes. The caller holds the mmap lock, and a VMA overlaps that PMD.
 */
bool holon_pmd_populated(struct mm_struct *mm, u64 addr, u64 *step);
/* Returns the PMD entry for `addr`, or NULL. It is valid while the caller holds the mmap lock. */
pmd_t *holon_find_pmd(struct mm_struct *mm, unsigned long addr);
/*
 * Returns the PTE for `addr` with the page table lock and the RCU read lock held. Returns NULL,
 * with neither held, if the PMD does not point to a PTE table.
 */
pte_t *holon_pte_lock(struct mm_struct *mm, pmd_t *pmd, unsigned long addr, spinlock_t **ptl);
void holon_pte_unlock(spinlock_t *ptl);
/* Returns the PTE's page, without a reference, if it is evictable. Needs the page table lock. */
struct page *holon_evictable_page(pte_t pte);
/* Tests and clears the accessed bit of a PTE or PMD. Needs the page table lock. */
bool holon_clear_accessed(unsigned long *entry, struct folio *folio);

/* The caller holds the mmap lock. */
void holon_vma_memory_policy(struct vm_area_struct *vma, struct kpi_memory_policy *out);

/* The pool's migrate_to_ram callback. holond looks for this name in kernel stacks. */
vm_fault_t holon_mm_fault(struct vm_fault *vmf);

#endif
