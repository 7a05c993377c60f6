// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Takes the files without a name that the daemon has recreated, and opens them for a restore. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/mm.h>

#include "kpi.h"

struct kpi_file *kpi_file_mapped_at(u64 address)
{
	struct vm_area_struct *vma;

	if (!current->mm)
		return NULL;
	guard(mmap_read_lock)(current->mm);
	vma = vma_lookup(current->mm, address);
	return vma && vma->vm_file ? (struct kpi_file *)get_file(vma->vm_file) : NULL;
}

int kpi_file_open_inode(struct kpi_file *f, u32 flags, bool checks, struct kpi_file **out)
{
	const struct path *path = &((struct file *)f)->f_path;
	struct file *file;

	if (!d_is_reg(path->dentry))
		return -EINVAL;
	flags = flags & O_PATH ? O_PATH : flags | O_LARGEFILE;
	file = checks ? file_open_root(path, "", flags, 0) :
			dentry_open(path, flags, current_cred());
	*out = (struct kpi_file *)file;
	return PTR_ERR_OR_ZERO(file);
}
