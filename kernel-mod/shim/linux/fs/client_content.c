// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Support for reading pages from this node's own copy of a file. */
#include <crypto/sha2.h>
#include <linux/fs_struct.h>
#include <linux/mm.h>
#include <linux/pid_namespace.h>
#include <linux/sched/task.h>

#include "internal.h"

static_assert(KPI_DIGEST_LEN == SHA256_DIGEST_SIZE);

bool kpi_digest(const u8 *data, size_t len, u8 *out)
{
	if (!IS_ENABLED(CONFIG_CRYPTO_LIB_SHA256))
		return false;
	sha256(data, len, out);
	return true;
}

/* A kernel thread's own root need not be the machine's. */
void kpi_machine_root(struct kpi_path *out)
{
	struct task_struct *init;

	guard(rcu)();
	init = READ_ONCE(init_pid_ns.child_reaper);
	task_lock(init);
	get_fs_root(init->fs ?: current->fs, (struct path *)out);
	task_unlock(init);
}

s64 kpi_fs_path(struct super_block *sb, u64 handle, u8 *out, size_t len)
{
	struct inode *inode = holonfs_ifind(sb, handle);
	struct dentry *dentry = inode ? d_find_alias(inode) : NULL;
	char *path = dentry ? dentry_path_raw(dentry, out, len) : ERR_PTR(-ENOENT);

	dput(dentry);
	iput(inode);
	if (IS_ERR(path))
		return PTR_ERR(path);
	len = strlen(path);
	memmove(out, path, len);
	return len;
}
