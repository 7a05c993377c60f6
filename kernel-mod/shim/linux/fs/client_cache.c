// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The content cache: file pages that this node keeps from one job to the next.
 *
 * Each version of a file has an inode in an internal file system. A holonfs inode takes the pages
 * out of that inode's page cache when it is read or mapped, and puts them back when it is
 * invalidated or evicted. The pages keep their place on the kernel's LRU lists and their memory
 * cgroup, so they are mapped and reclaimed like any others.
 *
 * A holonfs inode joins at most one version in its life. PG_checked marks the pages that have the
 * content of that version. It changes only under the folio's lock.
 */
#include <linux/highmem.h>
#include <linux/mount.h>
#include <linux/pagemap.h>
#include <linux/pseudo_fs.h>

#include "internal.h"

#define CONTENT_MAGIC 0x484f4c43
#define CONTENT_GFP (GFP_NOFS | __GFP_NORETRY | __GFP_NOMEMALLOC | __GFP_NOWARN)
/* How many other mounts are searched for a page. The oldest ones have the most. */
#define CONTENT_SOURCES_MAX 8

struct holonfs_content {
	struct inode *inode; /* owns this structure */
	u64 version;
	u32 home;
	bool is_reused; /* since the clock last passed it */
	spinlock_t users_lock;
	struct list_head users;
	/* Under content_lock. Reclaim may have freed pages since they were counted. */
	struct list_head clock;
	unsigned long counted;
};

static struct vfsmount *content_mount;
static DEFINE_SPINLOCK(content_lock);
static LIST_HEAD(content_clock); /* the versions that have counted pages */
static unsigned long content_pages, content_pages_max;

static void content_set_count(struct holonfs_content *content, unsigned long count)
{
	lockdep_assert_held(&content_lock);
	content_pages += count - content->counted;
	content->counted = count;
	if (!count)
		list_del_init(&content->clock);
	else if (list_empty(&content->clock))
		list_add_tail(&content->clock, &content_clock);
}

static unsigned long content_held(const struct holonfs_content *content)
{
	return READ_ONCE(content->inode->i_data.nrpages);
}

u64 kpi_cache_pages(void)
{
	struct holonfs_content *content, *next;

	guard(spinlock)(&content_lock);
	list_for_each_entry_safe(content, next, &content_clock, clock)
		content_set_count(content, content_held(content));
	return content_pages;
}

/* A large file that was read once goes before the compiler that every job uses. */
static struct inode *content_next_victim(void)
{
	struct holonfs_content *content;

	guard(spinlock)(&content_lock);
	while (content_pages > READ_ONCE(content_pages_max)) {
		content = list_first_entry(&content_clock, struct holonfs_content, clock);
		if (content->is_reused) {
			content->is_reused = false;
			list_move_tail(&content->clock, &content_clock);
			content_set_count(content, content_held(content));
			continue;
		}
		content_set_count(content, 0);
		if (igrab(content->inode))
			return content->inode;
	}
	return NULL;
}

static void content_trim(void)
{
	struct inode *victim;

	while ((victim = content_next_victim())) {
		truncate_inode_pages(victim->i_mapping, 0);
		iput(victim);
	}
}

void kpi_cache_set_limit(u64 pages)
{
	WRITE_ONCE(content_pages_max, pages);
	content_trim();
}

/*
 * Stores a folio in an xarray node that has another folio. Only in that case is there neither a
 * node to allocate nor one to take off the kernel's private list of nodes with only shadow entries.
 */
static bool content_insert_beside(struct address_space *mapping, struct folio *folio)
{
	XA_STATE(xas, &mapping->i_pages, folio->index);
	void *old;
	bool fits;

	xas_lock_irq(&xas);
	old = xas_load(&xas);
	fits = (!old || xa_is_value(old)) && xas_is_node(&xas) && !xas.xa_node->shift &&
	       xas.xa_node->count > xas.xa_node->nr_values;
	if (fits) {
		folio_get(folio);
		folio->mapping = mapping;
		xas_store(&xas, folio);
		mapping->nrpages++;
		lruvec_stat_add_folio(folio, NR_FILE_PAGES);
	}
	xas_unlock_irq(&xas);
	return fits;
}

/* filemap_add_folio() takes only new folios, so a used one has to replace a placeholder. */
static bool content_insert(struct address_space *mapping, struct folio *folio)
{
	struct folio *placeholder = xa_load(&mapping->i_pages, folio->index);
	bool is_added;

	if (placeholder && !xa_is_value(placeholder))
		return false;
	if (content_insert_beside(mapping, folio))
		return true;
	placeholder = folio_alloc(CONTENT_GFP, 0);
	if (!placeholder)
		return false;
	is_added = !filemap_add_folio(mapping, placeholder, folio->index, CONTENT_GFP);
	if (is_added) {
		replace_page_cache_folio(placeholder, folio);
		folio_unlock(placeholder);
	}
	folio_put(placeholder);
	return is_added;
}

static bool content_trylock(struct address_space *mapping, struct folio *folio)
{
	if (!folio_trylock(folio))
		return false;
	if (folio->mapping == mapping && folio_test_checked(folio) && folio_test_uptodate(folio))
		return true;
	folio_unlock(folio);
	return false;
}

/*
 * Moves the checked pages and returns their number. One that cannot be inserted is freed. If
 * `lease` is not 0, it stops when `to` loses that lease.
 */
static unsigned long content_move(struct address_space *from, struct address_space *to, u64 lease)
{
	unsigned long moved = 0, limit = READ_ONCE(content_pages_max);
	struct folio_batch found;
	struct folio *folio;
	pgoff_t index = 0;

	folio_batch_init(&found);
	while (moved < limit && (!lease || lease == kapi_inode_lease(holonfs_priv(to->host))) &&
	       filemap_get_folios(from, &index, ULONG_MAX, &found)) {
		while (moved < limit && (folio = folio_batch_next(&found))) {
			if (folio_maybe_dma_pinned(folio) || !content_trylock(from, folio))
				continue;
			/* Fault-around would skip it. */
			folio_clear_readahead(folio);
			if (!generic_error_remove_folio(from, folio))
				moved += content_insert(to, folio);
			folio_unlock(folio);
		}
		folio_batch_release(&found);
		cond_resched();
	}
	return moved;
}

static int content_has_key(struct inode *inode, void *data)
{
	const struct holonfs_content *content = inode->i_private, *key = data;

	return content->version == key->version && content->home == key->home;
}

static int content_take_key(struct inode *inode, void *data)
{
	static const struct address_space_operations aops = {
		.dirty_folio = noop_dirty_folio,
		.migrate_folio = filemap_migrate_folio,
	};
	struct holonfs_content *content = data;

	content->inode = inode;
	inode->i_private = content;
	inode->i_mode = S_IFREG;
	inode->i_data.a_ops = &aops;
	return 0;
}

static void content_join(struct holonfs_inode *hi, const struct kpi_content *leased)
{
	struct holonfs_content *content = kzalloc(sizeof(*content), CONTENT_GFP | __GFP_ACCOUNT);
	struct inode *inode;

	if (!content)
		return;
	content->version = leased->version;
	content->home = leased->home;
	spin_lock_init(&content->users_lock);
	INIT_LIST_HEAD(&content->users);
	INIT_LIST_HEAD(&content->clock);
	inode = iget5_locked(content_mount->mnt_sb, leased->version, content_has_key,
			     content_take_key, content);
	if (content->inode)
		unlock_new_inode(inode);
	else
		kfree(content);
	if (!inode)
		return;
	content = inode->i_private;
	if (cmpxchg(&hi->content, NULL, content)) {
		iput(inode);
		return;
	}
	scoped_guard(spinlock, &content->users_lock)
		list_add_tail(&hi->content_link, &content->users);
}

/* Returns the number of the inode's lease if that covers its version in the cache, or else 0. */
u64 holonfs_cache_lease(struct inode *inode)
{
	struct holonfs_inode *hi = HOLONFS_I(inode);
	struct holonfs_content *content;
	struct kpi_content leased;

	if (!READ_ONCE(content_pages_max) || !kapi_inode_content(hi->node, &leased))
		return 0;
	if (!READ_ONCE(hi->content))
		content_join(hi, &leased);
	content = READ_ONCE(hi->content);
	return content && content->version == leased.version ? leased.lease : 0;
}

/* Takes the pages that the cache has of a file. Its old pages must have been dropped. */
void holonfs_cache_take(struct inode *inode)
{
	struct holonfs_inode *hi = HOLONFS_I(inode);
	struct holonfs_content *content = READ_ONCE(hi->content);
	u64 lease, moved;

	if (content && !content_held(content))
		return;
	lease = holonfs_cache_lease(inode);
	content = READ_ONCE(hi->content);
	if (!lease || !content_held(content) || mutex_lock_killable(&hi->content_mutex))
		return;
	/* If the lease ends meanwhile, the invalidation waits for the mutex. */
	moved = content_move(content->inode->i_mapping, inode->i_mapping, lease);
	mutex_unlock(&hi->content_mutex);
	kapi_inode_count_cached(hi->node, moved, 0);
	guard(spinlock)(&content_lock);
	content->is_reused = true;
	content_set_count(content, content_held(content));
}

/* Moves a file's unchanged pages to the cache. */
void holonfs_cache_put(struct inode *inode)
{
	struct holonfs_inode *hi = HOLONFS_I(inode);
	struct holonfs_content *content;

	scoped_guard(mutex, &hi->content_mutex) {
		content = READ_ONCE(hi->content);
		if (!content || !content_move(inode->i_mapping, content->inode->i_mapping, 0))
			return;
	}
	scoped_guard(spinlock, &content_lock)
		content_set_count(content, content_held(content));
	content_trim();
}

void holonfs_cache_leave(struct inode *inode)
{
	struct holonfs_inode *hi = HOLONFS_I(inode);

	if (!hi->content)
		return;
	holonfs_cache_put(inode);
	scoped_guard(spinlock, &hi->content->users_lock)
		list_del(&hi->content_link);
	iput(hi->content->inode);
}

static bool content_copy_from(struct address_space *mapping, struct folio *to)
{
	struct folio *from = filemap_get_folio(mapping, to->index);
	bool is_found;

	if (IS_ERR(from))
		return false;
	is_found = content_trylock(mapping, from);
	if (is_found) {
		copy_highpage(&to->page, &from->page);
		folio_unlock(from);
	}
	folio_put(from);
	return is_found;
}

/* Fills a locked page from the cache or from another job. Requires holonfs_cache_lease(). */
bool holonfs_cache_copy(struct inode *inode, struct page *page)
{
	struct folio *to = page_folio(page);
	struct holonfs_content *content = HOLONFS_I(inode)->content;
	unsigned int sources = 0;
	struct holonfs_inode *user;

	scoped_guard(spinlock, &content->users_lock) {
		list_for_each_entry(user, &content->users, content_link) {
			if (content_copy_from(user->inode.i_mapping, to))
				return true;
			if (++sources == CONTENT_SOURCES_MAX)
				break;
		}
	}
	return content_copy_from(content->inode->i_mapping, to);
}

/* An unused inode with pages stays, and the kernel frees it once it has reclaimed them. */
static int content_drop_inode(struct inode *inode)
{
	return !inode->i_data.nrpages;
}

static void content_evict_inode(struct inode *inode)
{
	if (inode->i_private) {
		scoped_guard(spinlock, &content_lock)
			content_set_count(inode->i_private, 0);
	}
	truncate_inode_pages_final(&inode->i_data);
	clear_inode(inode);
}

/* Lookups compare the key until the inode is unhashed, which happens after its eviction. */
static void content_free_inode(struct inode *inode)
{
	kfree(inode->i_private);
	free_inode_nonrcu(inode);
}

static int content_init_context(struct fs_context *fc)
{
	static const struct super_operations ops = {
		.drop_inode = content_drop_inode,
		.evict_inode = content_evict_inode,
		.free_inode = content_free_inode,
	};
	struct pseudo_fs_context *ctx = init_pseudo(fc, CONTENT_MAGIC);

	if (!ctx)
		return -ENOMEM;
	ctx->ops = &ops;
	return 0;
}

/* It has no owner, because its mount would pin the module. */
static struct file_system_type content_type = {
	.name = "holon_content",
	.init_fs_context = content_init_context,
	.kill_sb = kill_anon_super,
};

int holonfs_cache_init(void)
{
	content_mount = kern_mount(&content_type);
	return PTR_ERR_OR_ZERO(content_mount);
}

/* Must be followed by rcu_barrier(). */
void holonfs_cache_exit(void)
{
	if (!IS_ERR_OR_NULL(content_mount))
		kern_unmount(content_mount);
}
