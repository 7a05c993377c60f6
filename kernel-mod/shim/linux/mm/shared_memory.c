// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Shared memory that stays on a job's home while its users run elsewhere: anonymous mappings,
 * memfds and System V segments. Each is a file of the kernel's internal tmpfs, which holonfs serves
 * like any unlinked file.
 *
 * The file that shmat(2) maps cannot be read, and its segment may be destroyed when the last local
 * mapping goes. So a segment is served through a *loan*: another open file of the same inode, which
 * counts as one attachment for as long as it exists.
 */
#include <asm/syscall.h>
#include <linux/compat.h>
#include <linux/file.h>
#include <linux/magic.h>
#include <linux/nsproxy.h>
#include <linux/shmem_fs.h>

#include "../task/syscall_guard.h"
#include "../fs/internal.h"

struct shm_loan {
	struct list_head link;
	struct file *file; /* the loan itself, without a reference */
	struct file *attached; /* the file that shmat(2) mapped */
	struct file *local_writer; /* see shm_note_attach() */
	const struct vm_operations_struct *ops;
	const struct ipc_namespace *ns; /* pinned by `attached` */
};

static LIST_HEAD(shm_loans);
static DEFINE_MUTEX(shm_loans_mutex);

static bool shm_is_internal(const struct file *file)
{
	const struct inode *inode = file_inode(file);

	return inode->i_sb->s_magic == TMPFS_MAGIC && S_ISREG(inode->i_mode) &&
	       (file->f_path.mnt->mnt_flags & MNT_INTERNAL) && !(file->f_mode & FMODE_PATH);
}

static bool shm_has_segment_name(const struct file *file)
{
	struct name_snapshot name;
	bool matches;

	take_dentry_name_snapshot(&name, file->f_path.dentry);
	matches = name.name.len == strlen("SYSV00000000") && strstarts(name.name.name, "SYSV");
	release_dentry_name_snapshot(&name);
	return matches;
}

bool kpi_shm_is_attached(struct kpi_file *f)
{
	const struct file *file = (struct file *)f;

	return shm_is_internal(file) && !file->f_op->read_iter && shm_has_segment_name(file);
}

/*
 * Only the file with which the memory was created qualifies, and only if the inode has no other
 * open file. The original file does not count in i_writecount, by which holonfs detects writers.
 */
bool kpi_shm_can_lend(struct kpi_file *f)
{
	const struct file *file = (struct file *)f;
	struct inode *inode = file_inode(file);

	if (!shm_is_internal(file) || (file->f_mode & (FMODE_WRITE | FMODE_WRITER)) != FMODE_WRITE)
		return false;
	if (kpi_shm_is_attached(f))
		return true;
	return !inode_is_open_for_write(inode) && !atomic_read(&inode->i_readcount) &&
	       file->f_op == inode->i_fop &&
	       !(READ_ONCE(SHMEM_I(inode)->seals) & (F_SEAL_WRITE | F_SEAL_FUTURE_WRITE));
}

void kpi_shm_prepare(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	if (!shm_is_internal(file))
		return;
	guard(spinlock)(&file->f_lock);
	/* The file behind anonymous memory lacks this flag, so writes would fail at 2 GiB. */
	file->f_flags |= O_LARGEFILE;
	/* holonfs needs fsnotify events to invalidate cached pages after a write or truncation. */
	if (FMODE_FSNOTIFY_NONE(file->f_mode))
		file_set_fsnotify_mode(file, FMODE_NONOTIFY_PERM);
}

/*
 * System V segments and their loans have other file operations. A memfd must be closed to new
 * seals: this kernel does not see an uncached mapping, so it would grant a seal against writes, and
 * the mapping could then neither be used nor be made again at home. Other tmpfs files always are.
 */
bool kpi_shm_is_writable(struct kpi_file *f)
{
	const struct file *file = (struct file *)f;
	const unsigned int relevant = F_SEAL_SEAL | F_SEAL_WRITE | F_SEAL_FUTURE_WRITE;
	struct inode *inode = file_inode(file);

	return S_ISREG(inode->i_mode) && shmem_mapping(inode->i_mapping) &&
	       file->f_op == inode->i_fop && !(~file->f_mode & (FMODE_READ | FMODE_WRITE)) &&
	       !IS_APPEND(inode) && (READ_ONCE(SHMEM_I(inode)->seals) & relevant) == F_SEAL_SEAL;
}

/* Like a fault, this fills a hole, and fails for a page beyond the end of the file. */
int kpi_shm_word_lock(struct kpi_file *f, u64 offset, u64 **word)
{
	struct inode *inode = file_inode((struct file *)f);
	struct folio *folio;
	int rc;

	if (!kpi_shm_is_writable(f) || !IS_ALIGNED(offset, sizeof(**word)))
		return -EINVAL;
	rc = shmem_get_folio(inode, offset >> PAGE_SHIFT, 0, &folio, SGP_CACHE);
	if (rc)
		return rc;
	*word = folio_address(folio) + offset_in_folio(folio, offset);
	if (!folio_contain_hwpoisoned_page(folio))
		return 0;
	kpi_shm_word_unlock(*word, false);
	return -EIO;
}

void kpi_shm_word_unlock(u64 *word, bool is_dirty)
{
	struct folio *folio = virt_to_folio(word);

	if (is_dirty)
		folio_mark_dirty(folio);
	folio_unlock(folio);
	folio_put(folio);
}

#define shm_for_each_mapping(mapping, node) \
	for (struct rb_node *node = rb_first_cached(&(mapping)->i_mmap); node; node = rb_next(node))

u64 kpi_shm_mappings(struct kpi_file *f)
{
	struct address_space *mapping = ((struct file *)f)->f_mapping;
	u64 count = 0;

	i_mmap_lock_read(mapping);
	shm_for_each_mapping(mapping, node)
		count++;
	i_mmap_unlock_read(mapping);
	return count;
}

/* Adjusts shm_nattch. shm_open() and shm_close() use only vm_file, so a dummy VMA is enough. */
static void shm_count_attachment(const struct shm_loan *loan, void (*op)(struct vm_area_struct *))
{
	struct vm_area_struct vma = { .vm_file = loan->attached };

	op(&vma);
}

/*
 * shm_vm_ops is not exported, so take it from an existing VMA. While the i_mmap lock is held, that
 * VMA also keeps the segment alive.
 */
static bool shm_attach(struct shm_loan *loan)
{
	struct address_space *mapping = loan->attached->f_mapping;

	i_mmap_lock_read(mapping);
	shm_for_each_mapping(mapping, node) {
		const struct vm_area_struct *vma = rb_entry(node, struct vm_area_struct, shared.rb);

		if (vma->vm_file == loan->attached && vma->vm_ops->open && vma->vm_ops->close) {
			loan->ops = vma->vm_ops;
			shm_count_attachment(loan, loan->ops->open);
			break;
		}
	}
	i_mmap_unlock_read(mapping);
	return loan->ops;
}

static int shm_loan_release(struct inode *inode, struct file *file)
{
	struct shm_loan *loan = file->private_data;

	scoped_guard(mutex, &shm_loans_mutex)
		list_del(&loan->link);
	holon_exempt_release();
	holon_syscall_hook_put();
	shm_count_attachment(loan, loan->ops->close);
	if (loan->local_writer)
		fput(loan->local_writer);
	fput(loan->attached);
	kfree(loan);
	return 0;
}

static ssize_t shm_loan_read(struct kiocb *iocb, struct iov_iter *to)
{
	return file_inode(iocb->ki_filp)->i_fop->read_iter(iocb, to);
}

static ssize_t shm_loan_write(struct kiocb *iocb, struct iov_iter *from)
{
	return file_inode(iocb->ki_filp)->i_fop->write_iter(iocb, from);
}

static long shm_loan_allocate(struct file *file, int mode, loff_t offset, loff_t len)
{
	return file_inode(file)->i_fop->fallocate(file, mode, offset, len);
}

static const struct file_operations shm_loan_ops = {
	.owner = THIS_MODULE,
	.release = shm_loan_release,
	.read_iter = shm_loan_read,
	.write_iter = shm_loan_write,
	.fallocate = shm_loan_allocate,
	.fsync = noop_fsync,
};

static struct file *shm_open_writer(const struct file *attached)
{
	return dentry_open(&attached->f_path, O_RDWR | O_LARGEFILE, attached->f_cred);
}

static const struct ipc_namespace *shm_namespace_of(struct task_struct *task)
{
	const struct ipc_namespace *ns;

	task_lock(task);
	ns = task->nsproxy ? task->nsproxy->ipc_ns : NULL;
	task_unlock(task);
	return ns;
}

static struct file *shm_loan_find_or_add(struct file *attached, struct task_struct *user,
					 bool *is_new)
{
	struct shm_loan *loan;
	struct file *file;

	guard(mutex)(&shm_loans_mutex);
	list_for_each_entry(loan, &shm_loans, link)
		if (file_inode(loan->attached) == file_inode(attached) && !loan->local_writer &&
		    (file = get_file_active(&loan->file)))
			return file;
	loan = kzalloc(sizeof(*loan), GFP_KERNEL);
	if (!loan)
		return ERR_PTR(-ENOMEM);
	loan->attached = attached;
	file = shm_open_writer(attached);
	if (!IS_ERR(file) && !shm_attach(loan)) {
		fput(file);
		file = ERR_PTR(-ESTALE);
	}
	if (IS_ERR(file)) {
		kfree(loan);
		return file;
	}
	get_file(attached);
	loan->file = file;
	loan->ns = shm_namespace_of(user);
	file->private_data = loan;
	replace_fops(file, fops_get(&shm_loan_ops));
	list_add(&loan->link, &shm_loans);
	/* A process outside the job can enter its IPC namespace and attach the segment. */
	holon_exempt_hold();
	*is_new = true;
	return file;
}

int kpi_shm_lend(struct kpi_file *attached, struct task_struct *user, struct kpi_file **out)
{
	int rc = kpi_shm_is_attached(attached) ? holon_syscall_hook_get() : -EINVAL;
	bool is_new = false;
	struct file *file;

	if (rc)
		return rc;
	file = shm_loan_find_or_add((struct file *)attached, user, &is_new);
	if (!is_new)
		holon_syscall_hook_put();
	*out = (struct kpi_file *)file;
	return PTR_ERR_OR_ZERO(file);
}

struct kpi_file *kpi_shm_attached_of(struct kpi_file *f)
{
	const struct file *file = (struct file *)f;
	const struct shm_loan *loan = file->private_data;

	return file->f_op == &shm_loan_ops ? (struct kpi_file *)get_file(loan->attached) : NULL;
}

/* The inode number of a segment is its ID. */
static struct file *shm_find_lent(int id)
{
	struct shm_loan *loan;

	guard(mutex)(&shm_loans_mutex);
	list_for_each_entry(loan, &shm_loans, link)
		if (loan->ns == current->nsproxy->ipc_ns && file_inode(loan->attached)->i_ino == id)
			return get_file(loan->attached);
	return NULL;
}

/*
 * shmat(2) opens no file, so holonfs would not notice a new local user of a segment that another
 * node writes to. Opening the file for writing makes that node write its pages back and send the
 * segment's users home, as for any mapped file.
 */
static int shm_note_attach(int id)
{
	struct file *attached __free(fput) = shm_find_lent(id);
	/* Every caller opens the file, because it is the open that waits for the writeback. */
	struct file *local_writer __free(fput) = attached ? shm_open_writer(attached) : NULL;
	struct shm_loan *loan;

	if (IS_ERR_OR_NULL(local_writer))
		return PTR_ERR_OR_ZERO(local_writer);
	guard(mutex)(&shm_loans_mutex);
	list_for_each_entry(loan, &shm_loans, link)
		if (file_inode(loan->attached) == file_inode(attached) && !loan->local_writer)
			loan->local_writer = get_file(local_writer);
	return 0;
}

/* Finds the next VMA, from *end on, of the segment attached at `base`. Sets *file if NULL. */
static bool shm_next_vma(unsigned long base, struct file **file, unsigned long *start,
			 unsigned long *end)
{
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, current->mm, *end);

	guard(mmap_read_lock)(current->mm);
	for_each_vma(vmi, vma) {
		struct file *vm_file = vma->vm_file;

		if (!vm_file || vma->vm_start != base + (vma->vm_pgoff << PAGE_SHIFT))
			continue;
		if (!*file && is_holonfs(file_inode(vm_file)->i_sb) &&
		    d_unlinked(vm_file->f_path.dentry) && shm_has_segment_name(vm_file))
			*file = vm_file;
		if (vm_file == *file) {
			*start = vma->vm_start;
			*end = vma->vm_end;
			return true;
		}
	}
	return false;
}

/* Emulates shmdt(2) for a segment mapped through holonfs, which the kernel would not recognize. */
static bool shm_detach(unsigned long base, s64 *result)
{
	unsigned long start, end = base;
	struct file *file = NULL; /* holds no reference; only for comparison */

	*result = 0;
	while (!*result && shm_next_vma(base, &file, &start, &end))
		*result = vm_munmap(start, end - start);
	return file;
}

/* The numbers of these system calls for 32-bit programs. */
#define IA32_IPC 117
#define IA32_SHMAT 397

bool holon_shm_syscall(struct pt_regs *regs, long number, s64 *result)
{
	if (number == __NR_shmdt && !in_compat_syscall())
		return holon_syscall_is_away() && shm_detach(regs->di, result);
	if (list_empty(&shm_loans))
		return false;
	if (number == (in_ia32_syscall() ? IA32_SHMAT : __NR_shmat))
		*result = shm_note_attach(in_ia32_syscall() ? regs->bx : regs->di);
	else if (in_ia32_syscall() && number == IA32_IPC && (u16)regs->bx == SHMAT)
		*result = shm_note_attach(regs->cx);
	else
		return false;
	return *result;
}
