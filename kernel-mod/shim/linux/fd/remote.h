/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Declarations shared by the proxy_*.c and serve_*.c files. */
#ifndef HOLON_FD_REMOTE_H
#define HOLON_FD_REMOTE_H

#include <linux/fs.h>
#include <linux/tty.h>

#include "kpi.h"

#define HOLON_PROXY_MAGIC 0x484f4c4e

/* The i_private of a proxy inode, shared by all files that are open on it. */
struct holon_proxy_inode {
	void *ctx;
	const struct file *first; /* the file that it was created for, until that is closed */
	struct file *lock_file; /* see holon_proxy_lock() */
	struct kpi_file_info info;
	char name[];
};

extern const struct file_operations holon_proxy_stream_ops; /* without a position */
extern const struct file_operations holon_proxy_disk_ops;
extern const struct inode_operations holon_proxy_inode_ops;
extern struct file_system_type holon_proxy_fs_type;

bool holon_is_proxy_file(const struct file *file);
bool holon_is_tty(const struct inode *inode);
u32 holon_file_kind(struct file *file);

/* proxy_ops.c; a `pos` of -1 means the position that all nodes share */
ssize_t holon_proxy_disk_io(struct file *file, struct iov_iter *iter, loff_t pos);

/* proxy_attr.c */
extern const struct xattr_handler *const holon_proxy_xattr_handlers[];
int holon_proxy_lock(struct file *file, int cmd, struct file_lock *lock);
int holon_proxy_flush(struct file *file, fl_owner_t owner);
long holon_proxy_fallocate(struct file *file, int mode, loff_t offset, loff_t len);

/* fs/statfs.c */
int holon_statfs(const struct path *path, struct kstatfs *out);

/* serve_pipe.c */
s64 holon_pipe_control(struct file *file, u32 control, u64 arg);
s64 holon_pipe_unread(struct file *file);

/* task/terminal.c */
struct tty_struct *holon_controlling_tty(struct task_struct *task); /* a reference, or NULL */
int holon_tty_set_foreground(struct tty_struct *tty, struct pid *group); /* under RCU */

/* A file that was opened through holonfs or /proc/PID/fd has its proxy file in private_data. */
static inline struct holon_proxy_inode *holon_proxy_inode_of(const struct file *file)
{
	return file_inode(file->private_data ?: file)->i_private;
}

/* paths.c */
int holon_task_look_up(struct task_struct *task, const char *name, u32 flags, struct path *out);

/* directory.c */
loff_t holon_llseek(struct file *file, loff_t offset, int whence);

/* inotify.c */
struct fsnotify_group *holon_inotify_group(struct kpi_file *f);

/* Only for files of kind KPI_FILE_TTY. */
static inline struct tty_struct *holon_tty_of(const struct file *file)
{
	return ((struct tty_file_private *)file->private_data)->tty;
}

#endif
