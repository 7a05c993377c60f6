// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Inspects, changes and completes an exec that binfmt.c has intercepted. */
#include <linux/binfmts.h>
#include <linux/cred.h>
#include <linux/elf.h>
#include <linux/highmem.h>
#include <linux/mm.h>
#include <linux/sched/task_stack.h>
#include <linux/security.h>
#include <linux/string.h>
#include <linux/xattr.h>

#include "../fs/internal.h"
#include "job_namespaces.h"

bool kpi_bprm_is_helper(struct linux_binprm *bprm)
{
	return holon_is_helper(file_inode(bprm->file));
}

bool kpi_bprm_is_emulator(struct linux_binprm *bprm)
{
	return bprm->have_execfd || (bprm->interp_flags & BINPRM_FLAGS_PRESERVE_ARGV0);
}

bool kpi_bprm_is_compat(struct linux_binprm *bprm)
{
	return bprm->buf[EI_CLASS] != ELFCLASS64;
}

/* Follows the kernel's check of set-ID files, but ignores the mount's flags. */
bool kpi_bprm_is_set_id(struct linux_binprm *bprm)
{
	const struct inode *inode = file_inode(bprm->file);
	const u32 sgid = S_ISGID | S_IXGRP;

	if (task_no_new_privs(current))
		return false;
	return ((inode->i_mode & S_ISUID) && !uid_eq(inode->i_uid, current_euid())) ||
	       ((inode->i_mode & sgid) == sgid && !gid_eq(inode->i_gid, current_egid()));
}

bool kpi_bprm_is_confined_at_home(struct linux_binprm *bprm)
{
	return holonfs_is_confined(bprm->file);
}

bool kpi_bprm_has_caps(struct linux_binprm *bprm)
{
	const struct path *path = &bprm->file->f_path;

	return vfs_getxattr(mnt_idmap(path->mnt), path->dentry, XATTR_NAME_CAPS, NULL, 0) > 0;
}

bool kpi_bprm_is_unsafe(struct linux_binprm *bprm)
{
	return bprm->unsafe & (LSM_UNSAFE_SHARE | LSM_UNSAFE_PTRACE);
}

u32 kpi_bprm_envc(struct linux_binprm *bprm)
{
	return bprm->envc;
}

void kpi_bprm_set_nondumpable(struct linux_binprm *bprm)
{
	bprm->interp_flags |= BINPRM_FLAGS_ENFORCE_NONDUMP;
}

/* For a script, this is the name of its interpreter. */
s64 kpi_bprm_name(struct linux_binprm *bprm, u8 *out, size_t len)
{
	return strscpy(out, bprm->interp, len);
}

/* On the target, a path through /proc or /dev/fd would refer to the helper's files. */
bool kpi_bprm_is_named(struct linux_binprm *bprm)
{
	return bprm->interp == bprm->filename && !bprm->fdpath &&
	       !strstarts(bprm->filename, "/proc/") && !strstarts(bprm->filename, "/dev/fd/");
}

struct kpi_file *kpi_bprm_file(struct linux_binprm *bprm)
{
	return (struct kpi_file *)bprm->file;
}

static int read_page(struct mm_struct *mm, unsigned long addr, u8 *out, size_t len)
{
	struct page *page;
	long rc;

	mmap_read_lock(mm);
	rc = get_user_pages_remote(mm, addr, 1, FOLL_FORCE, &page, NULL);
	mmap_read_unlock(mm);
	if (rc != 1)
		return rc < 0 ? rc : -EFAULT;
	memcpy_from_page(out, page, offset_in_page(addr), len);
	put_page(page);
	return 0;
}

/* The strings of argv, then of envp, then the name, as they lie in the new program's memory. */
s64 kpi_bprm_args(struct linux_binprm *bprm, u8 *out, size_t len, u32 *argc, u32 *envc)
{
	size_t bytes = bprm->vma->vm_end - sizeof(void *) - bprm->p;
	size_t done = 0;

	*argc = bprm->argc;
	*envc = bprm->envc;
	if (bytes > len)
		return -E2BIG;
	while (done < bytes) {
		unsigned long addr = bprm->p + done;
		size_t n = min_t(size_t, bytes - done, PAGE_SIZE - offset_in_page(addr));
		int rc = read_page(bprm->mm, addr, out + done, n);

		if (rc)
			return rc;
		done += n;
	}
	return bytes;
}

/* The strings lie below the program's name, and are pushed from the last to the first. */
int kpi_bprm_set_args(struct linux_binprm *bprm, const u8 *strings, size_t len, u32 envc)
{
	if (len && strings[len - 1])
		return -EINVAL;
	bprm->p = bprm->exec;
	bprm->envc = envc;
	while (len) {
		int rc;

		for (len--; len && strings[len - 1]; len--)
			;
		rc = copy_string_kernel((const char *)strings + len, bprm);
		if (rc)
			return rc;
	}
	return 0;
}

int kpi_bprm_begin(struct linux_binprm *bprm, u32 personality)
{
	int rc = begin_new_exec(bprm);

	if (rc)
		return rc;
	current->personality = personality;
	if (!(personality & ADDR_NO_RANDOMIZE))
		current->flags |= PF_RANDOMIZE;
	setup_new_exec(bprm);
	return kpi_unmap_all_but(NULL);
}

int kpi_bprm_start(struct linux_binprm *bprm, u64 ip, u64 rbx, u64 r12)
{
	struct pt_regs *regs = task_pt_regs(current);

	finalize_exec(bprm);
	start_thread(regs, ip, 0);
	regs->bx = rbx;
	regs->r12 = r12;
	return 0;
}
