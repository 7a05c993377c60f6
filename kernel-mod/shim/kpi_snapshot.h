/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Copy-on-write snapshots of a frozen process's memory (mm/snapshot.c). Included by kpi.h. */
#ifndef HOLON_KPI_SNAPSHOT_H
#define HOLON_KPI_SNAPSHOT_H

struct task_struct;

/*
 * Enclose the calls of kpi_snapshot_hold() that protect pages; the second flushes the TLB. Both
 * return -EOPNOTSUPP if that is impossible. The second must follow if the first has succeeded.
 */
int kpi_snapshot_begin(struct mm_struct *mm);
int kpi_snapshot_end(struct mm_struct *mm);

/*
 * Stores a reference to each private page of a range in `held`, which is all NULL, and marks in
 * `missed` those that have to be copied instead. With `protect`, a later write goes to a copy.
 * Returns -EINVAL unless the range lies in one private VMA and one PMD. The caller releases the
 * references even after an error.
 */
int kpi_snapshot_hold(struct mm_struct *mm, u64 start, u64 pages, bool protect, struct page **held,
		      struct kpi_page_bitmap *missed);
/* Faults a page in and stores a new copy of it. Returns -EIO if its content is lost. */
int kpi_snapshot_copy(struct mm_struct *mm, u64 addr, struct page **copy);
/* Copies a held page to a user address. */
int kpi_snapshot_read(struct page *page, u64 to);
/* Drops the references in the entries that are not NULL. */
void kpi_snapshot_release(struct page **held, u64 pages);
/* The number of private pages, resident or not. */
u64 kpi_snapshot_size(struct mm_struct *mm);
/* Whether the process has been told to exit. */
bool kpi_snapshot_is_killed(struct task_struct *task);

#endif
