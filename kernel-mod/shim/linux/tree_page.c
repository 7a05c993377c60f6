// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Pages of a tree's files. They get dirty through shared mappings alone. */
#include <asm/syscall.h>
#include <linux/bvec.h>
#include <linux/compat.h>
#include <linux/fs_struct.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include <linux/pagemap.h>
#include <linux/writeback.h>

#include "tree_shim.h"

/* Fills and unlocks pages in a row. One that lies behind the end of the file stays empty. */
static int tree_fill(struct file *file, struct bio_vec *pages, unsigned int count)
{
	loff_t pos = folio_pos(page_folio(pages->bv_page));
	struct iov_iter to;
	s64 got = -EIO;

	iov_iter_bvec(&to, ITER_DEST, pages, count, count * PAGE_SIZE);
	if (file)
		got = kapi_open_read(file->private_data, pos, (struct kpi_iter *)&to,
				     KPI_TRANSFER_PAGES);
	iov_iter_zero(iov_iter_count(&to), &to);
	for (unsigned int i = 0; i < count; i++)
		folio_end_read(page_folio(pages[i].bv_page), got > (s64)(i * PAGE_SIZE));
	return min(got, 0);
}

static int tree_read_folio(struct file *file, struct folio *folio)
{
	struct bio_vec page;

	bvec_set_folio(&page, folio, PAGE_SIZE, 0);
	return tree_fill(file, &page, 1);
}

static void tree_readahead(struct readahead_control *ahead)
{
	unsigned int count = readahead_count(ahead);
	struct bio_vec *pages __free(kfree) =
		kmalloc_array(count, sizeof(*pages), GFP_KERNEL | __GFP_NOWARN);

	if (!pages || !count)
		return;
	for (unsigned int i = 0; i < count; i++)
		bvec_set_folio(&pages[i], readahead_folio(ahead), PAGE_SIZE, 0);
	tree_fill(ahead->file, pages, count);
}

/* Pages in a row whose writeback has begun. The home cuts the last at the end of the file. */
static int tree_send(struct address_space *mapping, struct bio_vec *pages, unsigned int count)
{
	loff_t pos = folio_pos(page_folio(pages->bv_page));
	struct iov_iter from;
	int rc;

	iov_iter_bvec(&from, ITER_SOURCE, pages, count, count * PAGE_SIZE);
	rc = kapi_node_write_pages(tree_node(mapping->host), pos, (struct kpi_iter *)&from);
	/* The sender was killed or had no memory: they stay for the next one. */
	if (rc == -EINTR || rc == -ENOMEM || rc == -ENOBUFS)
		rc = -EAGAIN;
	else
		mapping_set_error(mapping, rc);
	for (unsigned int i = 0; i < count; i++) {
		if (rc == -EAGAIN)
			filemap_dirty_folio(mapping, page_folio(pages[i].bv_page));
		folio_end_writeback(page_folio(pages[i].bv_page));
	}
	return rc;
}

/* Begins the writeback of a page if that needs no wait: its neighbours are under it already. */
static bool tree_gather(struct address_space *mapping, pgoff_t index, struct bio_vec *page)
{
	struct folio *folio = __filemap_get_folio(mapping, index, FGP_LOCK | FGP_NOWAIT, 0);
	bool goes;

	if (IS_ERR(folio))
		return false;
	goes = !folio_test_writeback(folio) && folio_clear_dirty_for_io(folio);
	if (goes) {
		folio_start_writeback(folio);
		bvec_set_folio(page, folio, PAGE_SIZE, 0);
	}
	folio_unlock(folio);
	folio_put(folio);
	return goes;
}

/* A locked page that was dirty, and the dirty ones behind it. */
static int tree_write_from(struct folio *folio)
{
	struct bio_vec pages[TREE_PIECE_PAGES];
	unsigned int count = 1;

	folio_start_writeback(folio);
	bvec_set_folio(pages, folio, PAGE_SIZE, 0);
	while (count < ARRAY_SIZE(pages) &&
	       tree_gather(folio->mapping, folio->index + count, &pages[count]))
		count++;
	return tree_send(folio->mapping, pages, count);
}

static int tree_writepages(struct address_space *mapping, struct writeback_control *control)
{
	struct folio *folio = NULL;
	int rc = 0;

	while ((folio = writeback_iter(mapping, control, folio, &rc))) {
		rc = tree_write_from(folio);
		folio_unlock(folio);
	}
	return rc;
}

static int tree_launder_folio(struct folio *folio)
{
	return folio_clear_dirty_for_io(folio) ? tree_write_from(folio) : 0;
}

const struct address_space_operations tree_aops = {
	.read_folio = tree_read_folio,
	.readahead = tree_readahead,
	.writepages = tree_writepages,
	.launder_folio = tree_launder_folio,
	.dirty_folio = filemap_dirty_folio,
	.migrate_folio = filemap_migrate_folio,
};

/* Waits for pages that are being read, so none from before a recall stays. */
int tree_drop_old_pages(struct inode *inode)
{
	u64 recalls = kapi_node_recalls(tree_node(inode));
	int rc;

	if (smp_load_acquire(&TREE_I(inode)->recalls) == recalls)
		return 0;
	rc = invalidate_inode_pages2(inode->i_mapping);
	if (!rc)
		smp_store_release(&TREE_I(inode)->recalls, recalls);
	return rc;
}

void kpi_tree_recalled(struct super_block *sb, u64 handle)
{
	struct inode *inode = tree_ifind(sb, handle);

	if (!inode)
		return;
	tree_drop_old_pages(inode);
	d_prune_aliases(inode);
	iput(inode);
}

static void tree_settle(struct super_block *sb)
{
	struct inode *inode;
	u64 handle = 0;

	while ((handle = kapi_node_next_stored(tree_node(d_inode(sb->s_root)), handle))) {
		inode = tree_ifind(sb, handle);
		if (inode)
			filemap_write_and_wait(inode->i_mapping);
		iput(inode);
	}
}

void kpi_tree_settle(struct super_block *sb)
{
	struct path root;

	if (sb) {
		tree_settle(sb);
	} else if (current->fs) {
		get_fs_root(current->fs, &root);
		if (tree_is(root.dentry->d_sb))
			tree_settle(root.dentry->d_sb);
		path_put(&root);
	}
}

/* An error that the program has not heard of stays with this open. */
int kpi_tree_write_back(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	return filemap_write_and_wait(file->f_mapping) ?:
	       filemap_check_wb_err(file->f_mapping, READ_ONCE(file->f_wb_err));
}

struct task_struct *kpi_tree_next_mapper(struct super_block *sb, u64 handle, size_t after)
{
	struct inode *inode = tree_ifind(sb, handle);
	struct task_struct *next = NULL;
	struct rb_node *at;

	if (!inode)
		return NULL;
	i_mmap_lock_read(inode->i_mapping);
	rcu_read_lock();
	for (at = rb_first_cached(&inode->i_mapping->i_mmap); at; at = rb_next(at)) {
		struct vm_area_struct *vma = rb_entry(at, struct vm_area_struct, shared.rb);
		struct task_struct *task = rcu_dereference(vma->vm_mm->owner);

		if (!task || (~vma->vm_flags & (VM_SHARED | VM_WRITE)))
			continue;
		/* A child has mappings before its number, and is freed if the fork fails. */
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

static int tree_may_store(struct file *file, enum kpi_map_when when)
{
	struct kpi_op op = { .code = KPI_OP_MAP, .flags = when };

	return kapi_open_call(file->private_data, &op);
}

static bool tree_has_page(struct inode *inode, pgoff_t index)
{
	return index < DIV_ROUND_UP_ULL(i_size_read(inode), PAGE_SIZE);
}

static vm_fault_t tree_fault(struct vm_fault *vmf)
{
	struct inode *inode = file_inode(vmf->vma->vm_file);
	vm_fault_t result = filemap_fault(vmf);

	/* The size may have been old. */
	if (result == VM_FAULT_SIGBUS && !tree_refresh(inode) && tree_has_page(inode, vmf->pgoff))
		return filemap_fault(vmf);
	return result;
}

/* No system call stores for it. The fault's flags would tell, but page_mkwrite gets others. */
static bool tree_is_own_store(void)
{
	return !(current->flags & (PF_KTHREAD | PF_USER_WORKER | PF_EXITING)) &&
	       syscall_get_nr(current, current_pt_regs()) == -1;
}

static vm_fault_t tree_page_mkwrite(struct vm_fault *vmf)
{
	struct file *file = vmf->vma->vm_file;
	struct inode *inode = file_inode(file);
	vm_fault_t result = VM_FAULT_SIGBUS;
	int rc;

	/* A write may need the address space, which we hold: the store is tried again. */
	if (!inode_trylock_shared(inode)) {
		schedule_timeout_killable(1);
		return VM_FAULT_NOPAGE;
	}
	rc = tree_may_store(file, tree_is_own_store() ? KPI_MAP_RESTARTS : KPI_MAP_STORE);
	/* An old page would go home whole, over what was written there. */
	if (!rc && !tree_drop_old_pages(inode))
		result = filemap_page_mkwrite(vmf);
	else if (rc == -ERESTARTNOINTR)
		result = VM_FAULT_NOPAGE;
	inode_unlock_shared(inode);
	return result;
}

static void tree_close_mapping(struct vm_area_struct *vma)
{
	filemap_write_and_wait(vma->vm_file->f_mapping);
}

static const struct vm_operations_struct tree_private_ops = {
	.fault = tree_fault,
	.map_pages = filemap_map_pages,
};

static const struct vm_operations_struct tree_shared_ops = {
	.fault = tree_fault,
	.map_pages = filemap_map_pages,
	.page_mkwrite = tree_page_mkwrite,
	.close = tree_close_mapping,
};

/* MAP_FIXED has unmapped its range by now, and another thread could get it before the restart. */
static bool tree_can_restart(void)
{
	struct pt_regs *regs = current_pt_regs();
	unsigned long args[6];

	if ((current->flags & (PF_KTHREAD | PF_USER_WORKER)) || in_compat_syscall() ||
	    syscall_get_nr(current, regs) != __NR_mmap)
		return false;
	syscall_get_arguments(current, regs, args);
	return !(args[3] & MAP_FIXED);
}

int tree_mmap(struct file *file, struct vm_area_struct *vma)
{
	struct inode *inode = file_inode(file);
	bool is_shared = vma->vm_flags & VM_SHARED;
	int rc = 0;

	if (TREE_I(inode)->flags & KPI_ATTR_NOEXEC) {
		if (vma->vm_flags & VM_EXEC)
			return -EPERM;
		vm_flags_clear(vma, VM_MAYEXEC);
	}
	if (is_shared && (vma->vm_flags & VM_WRITE))
		rc = tree_may_store(file, tree_can_restart() ? KPI_MAP_RESTARTS : KPI_MAP_STORE);
	vma->vm_ops = is_shared ? &tree_shared_ops : &tree_private_ops;
	return rc ?: tree_drop_old_pages(inode);
}
