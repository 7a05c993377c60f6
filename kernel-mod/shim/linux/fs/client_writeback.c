// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Writeback for holonfs. Pages become dirty only through shared mappings.
 *
 * One work item per inode sends the pages home, and nothing else ever does. Programs request a pass
 * and wait for it killably, and the kernel's flusher threads only request one. No folio is locked
 * while the work item waits for the home. A disk that hangs at home therefore blocks neither
 * SIGKILL, nor sync(2) on this node, nor the writeback of other files.
 */
#include <linux/bvec.h>
#include <linux/fs_struct.h>
#include <linux/pagemap.h>
#include <linux/sched/mm.h>
#include <linux/wait_bit.h>
#include <linux/writeback.h>

#include "internal.h"

/* Other jobs' requests queue behind a batch on the link, so it is kept small. */
#define HOLONFS_BATCH_PAGES (4 * HOLONFS_CHUNK_PAGES)

struct holonfs_batch {
	struct bio_vec pages[HOLONFS_BATCH_PAGES];
	struct kpi_page_run runs[KPI_PAGE_RUNS_MAX];
	unsigned int page_count, run_count;
	bool has_skipped;
};

struct holonfs_closing {
	struct list_head link;
	void *open;
};

/* Sends a batch and ends its writeback. Returns false if some pages have to be sent again. */
static bool holonfs_send_batch(struct holonfs_inode *hi, struct holonfs_batch *batch)
{
	struct address_space *mapping = hi->inode.i_mapping;
	struct bio_vec *page = batch->pages;
	bool is_complete = true;
	struct iov_iter from;

	if (!batch->page_count)
		return true;
	iov_iter_bvec(&from, ITER_SOURCE, page, batch->page_count, batch->page_count * PAGE_SIZE);
	kapi_inode_write_pages(hi->node, batch->runs, batch->run_count, (struct kpi_iter *)&from);
	for (struct kpi_page_run *run = batch->runs; run < batch->runs + batch->run_count; run++) {
		bool is_transient = run->error == -EINTR || run->error == -ENOMEM ||
				    run->error == -ENOBUFS;

		if (is_transient) {
			is_complete = false;
		} else {
			mapping_set_error(mapping, run->error);
			WRITE_ONCE(hi->progress_at, jiffies);
		}
		for (u32 done = 0; done < run->len; done += PAGE_SIZE, page++) {
			/* Writeback keeps the folio in the cache, so this needs no lock. */
			if (is_transient)
				filemap_dirty_folio(mapping, page_folio(page->bv_page));
			folio_end_writeback(page_folio(page->bv_page));
		}
	}
	batch->page_count = 0;
	batch->run_count = 0;
	return is_complete;
}

/* Starts the writeback of a folio if it is still dirty. The batch has room for it. */
static void holonfs_add_to_batch(struct address_space *mapping, struct holonfs_batch *batch,
				 struct folio *folio)
{
	struct kpi_page_run *run = batch->run_count ? &batch->runs[batch->run_count - 1] : NULL;

	folio_lock(folio);
	if (folio->mapping == mapping && folio_clear_dirty_for_io(folio)) {
		folio_start_writeback(folio);
		bvec_set_folio(&batch->pages[batch->page_count++], folio, PAGE_SIZE, 0);
		if (!run || run->pos + run->len != folio_pos(folio) ||
		    run->len == HOLONFS_CHUNK_PAGES * PAGE_SIZE) {
			run = &batch->runs[batch->run_count++];
			*run = (struct kpi_page_run){ .pos = folio_pos(folio) };
		}
		run->len += PAGE_SIZE;
	} else if (folio->mapping != mapping) {
		/* It may have been migrated, and its replacement is still dirty. */
		batch->has_skipped = true;
	}
	folio_unlock(folio);
}

/* Writes the pages that are dirty now. Returns false if it has to be repeated. */
static bool holonfs_write_pass(struct holonfs_inode *hi, struct holonfs_batch *batch)
{
	struct address_space *mapping = hi->inode.i_mapping;
	bool is_complete = true;
	struct folio_batch found;
	struct folio *folio;
	pgoff_t index = 0;

	*batch = (struct holonfs_batch){};
	folio_batch_init(&found);
	/* Without the tags, a process that keeps storing could make the pass endless. */
	tag_pages_for_writeback(mapping, 0, ULONG_MAX);
	while (filemap_get_folios_tag(mapping, &index, ULONG_MAX, PAGECACHE_TAG_TOWRITE, &found)) {
		while ((folio = folio_batch_next(&found))) {
			holonfs_add_to_batch(mapping, batch, folio);
			if (batch->page_count == HOLONFS_BATCH_PAGES ||
			    batch->run_count == KPI_PAGE_RUNS_MAX)
				is_complete &= holonfs_send_batch(hi, batch);
		}
		folio_batch_release(&found);
		cond_resched();
	}
	return holonfs_send_batch(hi, batch) && is_complete && !batch->has_skipped;
}

static void holonfs_write_all(struct holonfs_inode *hi)
{
	/* Reclaim must not wait for pages that this thread has yet to send. */
	unsigned int scope = memalloc_nofs_save();
	struct holonfs_batch *batch = kmalloc(sizeof(*batch), GFP_KERNEL | __GFP_NOFAIL);

	while (!holonfs_write_pass(hi, batch))
		schedule_timeout_idle(HZ / 50);
	kfree(batch);
	memalloc_nofs_restore(scope);
}

static void holonfs_writeback_work(struct work_struct *work)
{
	struct holonfs_inode *hi = container_of(work, struct holonfs_inode, writeback);
	struct holonfs_closing *closing, *next;
	LIST_HEAD(closes);
	bool has_more;
	u64 pass;

	scoped_guard(spinlock, &hi->inode.i_lock) {
		pass = hi->passes_wanted;
		list_splice_init(&hi->closing, &closes);
	}
	holonfs_write_all(hi);
	scoped_guard(spinlock, &hi->inode.i_lock) {
		smp_store_release(&hi->passes_done, pass);
		has_more = hi->passes_wanted != pass;
	}
	smp_mb(); /* as wake_up_var() requires */
	wake_up_var(&hi->passes_done);
	/* The reply to a close can wait for a recall of this file, and so for this work item. */
	list_for_each_entry_safe(closing, next, &closes, link) {
		kapi_open_drop_one_way(closing->open);
		kfree(closing);
	}
	if (has_more)
		queue_work(HOLONFS_SB(hi->inode.i_sb)->writers, work);
	else
		holonfs_unpin_inode(&hi->inode);
}

static bool holonfs_has_unwritten(struct inode *inode)
{
	/* A folio gets the second tag before it loses the first. */
	if (mapping_tagged(inode->i_mapping, PAGECACHE_TAG_DIRTY))
		return true;
	smp_rmb();
	return mapping_tagged(inode->i_mapping, PAGECACHE_TAG_WRITEBACK);
}

/*
 * Requests a pass and returns its number, or 0 if the inode is being evicted. The flusher calls
 * this without a reference to the inode, and must not drop one: eviction would wait for it.
 */
static u64 holonfs_request_pass(struct inode *inode, struct holonfs_closing *closing)
{
	struct holonfs_inode *hi = HOLONFS_I(inode);
	bool is_idle = false;
	u64 pass = 0;

	if (!kpi_fs_pin(inode->i_sb))
		return 0;
	spin_lock(&inode->i_lock);
	if (!(inode_state_read(inode) & (I_FREEING | I_WILL_FREE))) {
		is_idle = hi->passes_wanted == hi->passes_done;
		pass = ++hi->passes_wanted;
		if (closing)
			list_add(&closing->link, &hi->closing);
	}
	if (is_idle) {
		__iget(inode);
		WRITE_ONCE(hi->progress_at, jiffies);
	}
	spin_unlock(&inode->i_lock);
	if (is_idle)
		queue_work(HOLONFS_SB(inode->i_sb)->writers, &hi->writeback);
	else
		kpi_fs_unpin(inode->i_sb);
	return pass;
}

/*
 * Waits until the pages that are dirty now are at home. Write errors are left in the mapping.
 *
 * The stores of a killed process must reach the file as they would at home, and its job may end
 * with it. So it keeps waiting while writeback makes progress, and gets -EINTR once that stalls.
 * A process that exits normally never gives up, since nobody would learn that its stores were lost.
 */
int holonfs_write_back(struct inode *inode)
{
	struct holonfs_inode *hi = HOLONFS_I(inode);
	unsigned long stall;
	u64 pass;

	if (!holonfs_has_unwritten(inode))
		return 0;
	pass = holonfs_request_pass(inode, NULL);
	if (!(current->flags & PF_EXITING) &&
	    !wait_var_event_killable(&hi->passes_done, smp_load_acquire(&hi->passes_done) >= pass))
		return 0;
	stall = nsecs_to_jiffies(kapi_inode_stall_ns(hi->node));
	while (!wait_var_event_timeout(&hi->passes_done, smp_load_acquire(&hi->passes_done) >= pass,
				       HZ / 10))
		if (holonfs_is_killed() && time_after(jiffies, READ_ONCE(hi->progress_at) + stall))
			return -EINTR;
	return 0;
}

/* The home writes pages through the open that mapped them, so that must outlive the writeback. */
void holonfs_close_after_writeback(struct inode *inode, void *open)
{
	struct holonfs_closing *closing;

	if (holonfs_write_back(inode)) {
		closing = kmalloc(sizeof(*closing), GFP_KERNEL | __GFP_NOFAIL);
		closing->open = open;
		if (holonfs_request_pass(inode, closing))
			return;
		kfree(closing);
	}
	kapi_open_drop(open);
}

int holonfs_writepages(struct address_space *mapping, struct writeback_control *control)
{
	if (holonfs_has_unwritten(mapping->host))
		holonfs_request_pass(mapping->host, NULL);
	return 0;
}

static int holonfs_write_back_all(struct super_block *sb, bool waits)
{
	void *root = holonfs_priv(d_inode(sb->s_root));
	struct inode *inode;
	u64 handle = 0;
	int rc = 0;

	while (!rc && (handle = kapi_inode_next_dirty(root, handle))) {
		inode = holonfs_ifind(sb, handle);
		/* Nobody on another node could see the pages of shared memory. */
		if (inode && !(HOLONFS_I(inode)->flags & KPI_ATTR_MEMORY))
			rc = waits ? holonfs_write_back(inode) :
				     holonfs_writepages(inode->i_mapping, NULL);
		iput(inode);
	}
	return rc;
}

void kpi_fs_start_writeback(struct super_block *sb)
{
	holonfs_write_back_all(sb, false);
}

int kpi_fs_flush_writes(struct super_block *sb)
{
	struct path root;
	int rc = 0;

	if (sb)
		return holonfs_write_back_all(sb, true);
	if (current->fs) {
		get_fs_root(current->fs, &root);
		if (is_holonfs(root.dentry->d_sb))
			rc = holonfs_write_back_all(root.dentry->d_sb, true) ?:
			     holonfs_await_closes(root.dentry->d_sb);
		path_put(&root);
	}
	return rc;
}

/* Shared memory is left out above, but its dirty pages would undo a change to its own content. */
int holonfs_flush_for_change(struct inode *inode)
{
	return kpi_fs_flush_writes(inode->i_sb) ?:
	       (HOLONFS_I(inode)->flags & KPI_ATTR_MEMORY ? holonfs_write_back(inode) : 0);
}

/* An error that the program has not seen yet stays with this open file. */
int kpi_fs_write_back(struct kpi_file *f)
{
	struct file *file = (struct file *)f;
	int rc;

	/* NFS records its errors only in the mapping's error sequence. */
	rc = file->f_mapping->a_ops == &holonfs_aops ? holonfs_write_back(file_inode(file)) :
						       filemap_write_and_wait(file->f_mapping);
	return rc ?: filemap_check_wb_err(file->f_mapping, READ_ONCE(file->f_wb_err));
}

int kpi_fs_write_back_step(struct kpi_file *f, u64 *pass)
{
	struct file *file = (struct file *)f;
	struct inode *inode = file_inode(file);
	struct holonfs_inode *hi;
	unsigned long before;

	if (file->f_mapping->a_ops != &holonfs_aops)
		return kpi_fs_write_back(f);
	hi = HOLONFS_I(inode);
	/* One pass is requested for all steps, since a running process keeps dirtying pages. */
	if (!*pass && holonfs_has_unwritten(inode))
		*pass = holonfs_request_pass(inode, NULL);
	before = READ_ONCE(hi->progress_at);
	while (!wait_var_event_timeout(&hi->passes_done,
				       smp_load_acquire(&hi->passes_done) >= *pass, HZ / 10)) {
		/* kpi_fs_write_back() decides how long a killed caller waits. */
		if (fatal_signal_pending(current))
			return kpi_fs_write_back(f);
		if (READ_ONCE(hi->progress_at) != before)
			return 1;
	}
	return filemap_check_wb_err(file->f_mapping, READ_ONCE(file->f_wb_err));
}

void holonfs_writeback_init_inode(struct holonfs_inode *hi)
{
	INIT_WORK(&hi->writeback, holonfs_writeback_work);
	INIT_LIST_HEAD(&hi->closing);
}
