// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The page cache of holonfs: reading pages, invalidating them, and mapping them. */
#include <asm/syscall.h>
#include <linux/bvec.h>
#include <linux/compat.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include <linux/pagemap.h>
#include <linux/wait_bit.h>

#include "../mm/uncached.h"
#include "internal.h"

/*
 * How long an invalidation lets reads in flight finish, so that a busy writer starves no reader.
 * On a slow link that is not enough, so the time doubles whenever a read has to be repeated.
 */
#define HOLONFS_READ_GRACE (HZ / 10)
#define HOLONFS_GRACE_DOUBLINGS_MAX 4u

/*
 * Reads consecutive pages, and returns the number of bytes. Those at either end come from the
 * content cache if possible.
 *
 * `is_checked` is set if the lease is still held afterwards. The home sends a recall before any
 * reply that was read after a change began, so the data then has the version of that lease.
 */
static s64 holonfs_read_pages(struct file *file, struct bio_vec *pages, unsigned int count,
			      bool *is_checked)
{
	struct inode *inode = file_inode(file);
	u64 lease = holonfs_cache_lease(inode);
	unsigned int first = 0, end = count;
	struct iov_iter to;
	s64 got = 0;

	while (lease && first < end && holonfs_cache_copy(inode, pages[first].bv_page))
		first++;
	while (lease && first < end && holonfs_cache_copy(inode, pages[end - 1].bv_page))
		end--;
	kapi_inode_count_cached(holonfs_priv(inode), 0, count - (end - first));
	iov_iter_bvec(&to, ITER_DEST, pages + first, end - first, (end - first) * PAGE_SIZE);
	if (first < end)
		got = kapi_open_read(file->private_data, page_offset(pages[first].bv_page),
				     (struct kpi_iter *)&to, KPI_TRANSFER_PAGES);
	if (got < 0)
		return got;
	*is_checked = lease && lease == kapi_inode_lease(holonfs_priv(inode));
	if (!iov_iter_count(&to))
		return count * PAGE_SIZE;
	iov_iter_zero(iov_iter_count(&to), &to);
	got += first * PAGE_SIZE;
	*is_checked &= page_offset(pages->bv_page) + got == i_size_read(inode);
	return got;
}

/*
 * Fills and unlocks consecutive pages. A page beyond the end of the file does not become uptodate.
 *
 * An invalidation skips pages that are being read, since the read may hang. If one has run
 * meanwhile, the data may predate the change. A single page is then read again, and
 * readahead fails.
 */
static int holonfs_fill(struct file *file, struct bio_vec *pages, unsigned int count)
{
	struct folio *first = page_folio(pages->bv_page);
	struct holonfs_inode *hi = HOLONFS_I(first->mapping->host);
	bool is_old, is_checked = false;
	u64 invalidations;
	s64 got = -EIO;

	atomic_inc(&hi->reads);
	spin_lock(&hi->inode.i_lock);
	do {
		invalidations = hi->invalidations;
		spin_unlock(&hi->inode.i_lock);
		if (file)
			got = holonfs_read_pages(file, pages, count, &is_checked);
		spin_lock(&hi->inode.i_lock);
		is_old = got >= 0 && invalidations != hi->invalidations;
		hi->rereads = is_old ? min(hi->rereads + 1, HOLONFS_GRACE_DOUBLINGS_MAX) : 0;
	} while (is_old && count == 1);
	if (is_old)
		got = -EAGAIN;
	for (unsigned int i = 0; i < count; i++) {
		struct folio *folio = page_folio(pages[i].bv_page);
		bool is_filled = got > (s64)(i * PAGE_SIZE);

		if (is_filled && is_checked)
			folio_set_checked(folio);
		folio_end_read(folio, is_filled);
	}
	if (atomic_dec_and_test(&hi->reads))
		wake_up_var(&hi->reads);
	spin_unlock(&hi->inode.i_lock);
	return min(got, 0);
}

static int holonfs_read_folio(struct file *file, struct folio *folio)
{
	struct bio_vec page;

	bvec_set_folio(&page, folio, PAGE_SIZE, 0);
	return holonfs_fill(file, &page, 1);
}

static void holonfs_readahead(struct readahead_control *ahead)
{
	unsigned int count = readahead_count(ahead);
	struct bio_vec *pages __free(kfree) =
		kmalloc_array(count, sizeof(*pages), GFP_KERNEL | __GFP_NOWARN);

	if (!pages || !count)
		return;
	for (unsigned int i = 0; i < count; i++)
		bvec_set_folio(&pages[i], readahead_folio(ahead), PAGE_SIZE, 0);
	holonfs_fill(ahead->file, pages, count);
}

/*
 * Migration puts the new folio into the cache before it copies the flags. An invalidation would
 * take it for one that is being read, and skip it.
 */
static int holonfs_migrate_folio(struct address_space *mapping, struct folio *to,
				 struct folio *from, enum migrate_mode mode)
{
	int rc;

	if (folio_test_uptodate(from))
		folio_mark_uptodate(to);
	rc = filemap_migrate_folio(mapping, to, from, mode);
	if (rc)
		folio_clear_uptodate(to);
	return rc;
}

const struct address_space_operations holonfs_aops = {
	.read_folio = holonfs_read_folio,
	.readahead = holonfs_readahead,
	.writepages = holonfs_writepages,
	.dirty_folio = filemap_dirty_folio,
	.migrate_folio = holonfs_migrate_folio,
};

static bool holonfs_has_old_pages(struct inode *inode)
{
	return smp_load_acquire(&HOLONFS_I(inode)->recalls) <
	       kapi_inode_recalls(holonfs_priv(inode));
}

/*
 * Removes the clean, uptodate pages, and returns whether no uptodate page is left. Unlike
 * invalidate_inode_pages2() it never waits for the home: no uptodate folio is locked that long.
 */
static bool holonfs_drop_clean_pages(struct address_space *mapping)
{
	struct folio_batch found;
	bool is_complete = true;
	struct folio *folio;
	pgoff_t index = 0;

	if (mapping_mapped(mapping))
		unmap_mapping_range(mapping, 0, 0, false);
	holonfs_cache_put(mapping->host);
	folio_batch_init(&found);
	while (filemap_get_folios(mapping, &index, ULONG_MAX, &found)) {
		while ((folio = folio_batch_next(&found))) {
			if (!folio_test_uptodate(folio))
				continue;
			folio_lock(folio);
			/* A folio without the mapping may have been replaced by migration. */
			if (folio->mapping != mapping || folio_test_writeback(folio) ||
			    folio_test_dirty(folio))
				is_complete = false;
			else
				generic_error_remove_folio(mapping, folio);
			folio_unlock(folio);
		}
		folio_batch_release(&found);
		cond_resched();
	}
	return is_complete;
}

/*
 * Writes back and drops all pages from before the last recall. Every path into the page cache calls
 * this first, so no page becomes dirty or is newly read while it runs. Fails only with -EINTR.
 */
int holonfs_drop_old_pages(struct inode *inode)
{
	struct holonfs_inode *hi = HOLONFS_I(inode);
	u64 recalls = kapi_inode_recalls(hi->node);
	int rc;

	if (smp_load_acquire(&hi->recalls) >= recalls)
		return 0;
	wait_var_event_timeout(&hi->reads, !atomic_read(&hi->reads),
			       HOLONFS_READ_GRACE << READ_ONCE(hi->rereads));
	scoped_guard(spinlock, &inode->i_lock)
		hi->invalidations++;
	/* Once another thread has finished the same job, pages may be dirtied again. */
	while (smp_load_acquire(&hi->recalls) < recalls &&
	       !holonfs_drop_clean_pages(inode->i_mapping)) {
		rc = holonfs_write_back(inode);
		if (rc)
			return rc;
	}
	scoped_guard(spinlock, &inode->i_lock)
		smp_store_release(&hi->recalls, max(hi->recalls, recalls));
	return 0;
}

bool kpi_fs_is_being_read(struct super_block *sb, u64 handle)
{
	struct inode *inode = holonfs_ifind(sb, handle);
	bool is_being_read = inode && (atomic_read(&HOLONFS_I(inode)->reads) ||
				       mutex_is_locked(&HOLONFS_I(inode)->content_mutex));

	iput(inode);
	return is_being_read;
}

void kpi_fs_invalidate(struct super_block *sb, u64 handle)
{
	struct inode *inode = holonfs_ifind(sb, handle);

	if (!inode)
		return;
	holonfs_drop_old_pages(inode);
	d_prune_aliases(inode);
	iput(inode);
}

struct task_struct *kpi_fs_next_mapper(struct super_block *sb, u64 handle, size_t after)
{
	struct inode *inode = holonfs_ifind(sb, handle);
	struct task_struct *next = NULL;
	struct rb_node *at;

	if (!inode)
		return NULL;
	i_mmap_lock_read(inode->i_mapping);
	rcu_read_lock();
	for (at = rb_first_cached(&inode->i_mapping->i_mmap); at; at = rb_next(at)) {
		struct vm_area_struct *vma = rb_entry(at, struct vm_area_struct, shared.rb);
		struct task_struct *task = rcu_dereference(vma->vm_mm->owner);

		if (!task || (~vma->vm_flags & (VM_SHARED | VM_WRITE)) ||
		    vma->vm_ops == &holon_uncached_ops)
			continue;
		/* A child has mappings before it has a PID, and is freed if the fork fails. */
		if (pid_task(READ_ONCE(task->thread_pid), PIDTYPE_PID) != task)
			continue;
		task = READ_ONCE(task->group_leader);
		if ((size_t)task > after && (!next || task < next))
			next = task;
	}
	if (next)
		get_task_struct(next);
	rcu_read_unlock();
	i_mmap_unlock_read(inode->i_mapping);
	iput(inode);
	return next;
}

static int holonfs_may_store(struct file *file, enum kpi_map_when when)
{
	struct kpi_op op = { .code = KPI_OP_MAP, .flags = when };

	return kapi_open_call(file->private_data, &op);
}

static bool holonfs_has_page(struct inode *inode, pgoff_t index)
{
	return index < DIV_ROUND_UP_ULL(i_size_read(inode), PAGE_SIZE);
}

static vm_fault_t holonfs_fault(struct vm_fault *vmf)
{
	struct inode *inode = file_inode(vmf->vma->vm_file);
	const loff_t pos = (loff_t)vmf->pgoff << PAGE_SHIFT;
	vm_fault_t result;

	/* kpi_mm_unshare() needs a private page, but not the file's data in it. */
	if (vmf->cow_page && READ_ONCE(vmf->vma->vm_private_data) == current &&
	    holonfs_has_page(inode, vmf->pgoff)) {
		vmf->page = alloc_page(GFP_KERNEL | __GFP_ZERO);
		return vmf->page ? 0 : VM_FAULT_OOM;
	}
	if (holonfs_drop_old_pages(inode))
		return VM_FAULT_SIGBUS;
	/* A major fault can drop the lock on the mapping, after which the inode may be freed. */
	if (!filemap_range_has_page(inode->i_mapping, pos, pos) &&
	    holonfs_has_page(inode, vmf->pgoff))
		kapi_inode_count_major_fault(holonfs_priv(inode));
	result = filemap_fault(vmf);
	/* The cached size may have been stale. */
	if (result == VM_FAULT_SIGBUS && !holonfs_refresh(inode) &&
	    holonfs_has_page(inode, vmf->pgoff))
		return filemap_fault(vmf);
	return result;
}

/* This must not sleep, so old pages are left to holonfs_fault(). */
static vm_fault_t holonfs_map_pages(struct vm_fault *vmf, pgoff_t first, pgoff_t last)
{
	if (holonfs_has_old_pages(file_inode(vmf->vma->vm_file)))
		return 0;
	return filemap_map_pages(vmf, first, last);
}

/* Whether the store is from user mode. ->page_mkwrite() does not get FAULT_FLAG_USER. */
static bool holonfs_is_user_store(void)
{
	return !(current->flags & (PF_KTHREAD | PF_USER_WORKER | PF_EXITING)) &&
	       syscall_get_nr(current, current_pt_regs()) == -1;
}

static vm_fault_t holonfs_page_mkwrite(struct vm_fault *vmf)
{
	struct file *file = vmf->vma->vm_file;
	struct inode *inode = file_inode(file);
	vm_fault_t result = VM_FAULT_SIGBUS;
	int rc;

	/* A writer that holds the inode lock may need mmap_lock, so retry the fault instead. */
	if (!inode_trylock_shared(inode)) {
		schedule_timeout_killable(1);
		return VM_FAULT_NOPAGE;
	}
	rc = holonfs_may_store(file, holonfs_is_user_store() ? KPI_MAP_RESTARTS : KPI_MAP_STORE);
	/* A stale page would be written back whole, and overwrite newer data on the home. */
	if (!rc && !holonfs_drop_old_pages(inode))
		result = filemap_page_mkwrite(vmf);
	else if (rc == -ERESTARTNOINTR)
		result = VM_FAULT_NOPAGE;
	/* A system call fails with EFAULT now, and is repeated at home. */
	else if (rc == -ENODEV && !holonfs_is_user_store() && kpi_syscall_guarded())
		result = holon_uncached_defer(vmf, false);
	if (result & VM_FAULT_LOCKED)
		folio_clear_checked(page_folio(vmf->page));
	inode_unlock_shared(inode);
	return result;
}

static void holonfs_close_mapping(struct vm_area_struct *vma)
{
	struct inode *inode = file_inode(vma->vm_file);

	/*
	 * All users of shared memory are on this node, and the last one to unmap it writes it back.
	 * A server would otherwise send its dirty pages home whenever one of its children exits.
	 */
	if (!(current->flags & PF_EXITING) || !(HOLONFS_I(inode)->flags & KPI_ATTR_MEMORY) ||
	    !mapping_writably_mapped(inode->i_mapping))
		holonfs_write_back(inode);
}

static const struct vm_operations_struct holonfs_private_ops = {
	.fault = holonfs_fault,
	.map_pages = holonfs_map_pages,
};

static const struct vm_operations_struct holonfs_shared_ops = {
	.fault = holonfs_fault,
	.map_pages = holonfs_map_pages,
	.page_mkwrite = holonfs_page_mkwrite,
	.close = holonfs_close_mapping,
};

struct kpi_file *kpi_cached_mapping_next(u64 *address, u64 end)
{
	struct mm_struct *mm = current->mm;
	struct vm_area_struct *vma;
	struct file *file = NULL;
	struct vma_iterator vmi;

	if (!mm || *address >= min(end, TASK_SIZE_MAX) || mmap_read_lock_killable(mm))
		return NULL;
	vma_iter_init(&vmi, mm, *address);
	for_each_vma_range(vmi, vma, end)
		if (vma->vm_ops == &holonfs_shared_ops && (vma->vm_flags & VM_WRITE)) {
			file = get_file(vma->vm_file);
			*address = vma->vm_end;
			break;
		}
	mmap_read_unlock(mm);
	return (struct kpi_file *)file;
}

/* MAP_FIXED has unmapped its range by now, and another thread could get it before the restart. */
static enum kpi_map_when holonfs_mmap_when(void)
{
	struct pt_regs *regs = current_pt_regs();
	unsigned long args[6];

	if ((current->flags & (PF_KTHREAD | PF_USER_WORKER)) || in_compat_syscall() ||
	    syscall_get_nr(current, regs) != __NR_mmap)
		return KPI_MAP_STORE;
	syscall_get_arguments(current, regs, args);
	if (!(args[3] & MAP_FIXED))
		return KPI_MAP_RESTARTS;
	return kpi_syscall_guarded() ? KPI_MAP_COMPLETES : KPI_MAP_STORE;
}

/* The futex calls on an uncached mapping rely on the system call guard. */
static bool holonfs_maps_uncached(struct file *file, const struct vm_area_struct *vma)
{
	const bool may_begin = (vma->vm_flags & (VM_WRITE | VM_EXEC | VM_LOCKED)) == VM_WRITE &&
			       !current->in_execve && holon_syscall_is_away();

	return kapi_file_maps_uncached((struct kpi_file *)file, may_begin);
}

int holonfs_mmap(struct file *file, struct vm_area_struct *vma)
{
	struct inode *inode = file_inode(file);
	bool is_shared = vma->vm_flags & VM_SHARED;
	struct kpi_attr attr;
	int rc = 0;

	/* do_mmap() checks this on the inode, which does not carry the flag here. */
	kapi_inode_attr(holonfs_priv(inode), &attr);
	if (is_shared && (attr.attributes & STATX_ATTR_APPEND))
		return -EACCES;
	if (HOLONFS_I(inode)->flags & KPI_ATTR_NOEXEC) {
		if (vma->vm_flags & VM_EXEC)
			return -EPERM;
		vm_flags_clear(vma, VM_MAYEXEC);
	}
	if (is_shared && holonfs_maps_uncached(file, vma)) {
		vma->vm_ops = &holon_uncached_ops;
		return 0;
	}
	/* A restore maps its files in exec, while the source may still store. It asks later. */
	if (is_shared && (vma->vm_flags & VM_WRITE) && !current->in_execve)
		rc = holonfs_may_store(file, holonfs_mmap_when());
	else if ((vma->vm_flags & (VM_MAYSHARE | VM_WRITE)) == VM_MAYSHARE)
		rc = kapi_file_maps_read_only((struct kpi_file *)file);
	vma->vm_ops = is_shared ? &holonfs_shared_ops : &holonfs_private_ops;
	rc = rc ?: holonfs_drop_old_pages(inode);
	if (!rc)
		holonfs_cache_take(inode);
	return rc;
}
