// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The statistics of a file system, which may be that of another node. */
#include <linux/statfs.h>

#include "../fd/remote.h"
#include "internal.h"

/* vfs_statfs() would replace the flags that another node reports with those of the local mount. */
int holon_statfs(const struct path *path, struct kstatfs *out)
{
	struct super_block *sb = path->dentry->d_sb;
	int rc = 0;

	memset(out, 0, sizeof(*out));
	if (is_holonfs(sb) || sb->s_magic == HOLON_PROXY_MAGIC || sb->s_magic == KPI_SYSVIEW_MAGIC)
		rc = sb->s_op->statfs(path->dentry, out);
	return rc || (out->f_flags & ST_VALID) ? rc : vfs_statfs(path, out);
}
