/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Declarations shared by the proxy_*.c and serve_*.c files. */
#ifndef HOLON_FD_REMOTE_H
#define HOLON_FD_REMOTE_H

#include <linux/fs.h>
#include <linux/tty.h>

#include "kpi.h"

struct inode;

/* The i_private of a proxy inode, shared by all files that are open on it. */
struct holon_proxy_inode {
	void *ctx;
	struct kpi_file_info info;
	char name[];
};

extern const struct file_operations holon_proxy_stream_ops; /* without a position */
extern const struct file_operations holon_proxy_disk_ops;
extern const struct inode_operations holon_proxy_inode_ops;

bool holon_is_proxy_file(const struct file *file);
bool holon_is_tty(const struct inode *inode);
u32 holon_file_kind(struct file *file);

/* task/terminal.c */
struct tty_struct *holon_controlling_tty(struct task_struct *task); /* a reference, or NULL */
int holon_tty_set_foreground(struct tty_struct *tty, struct pid *group); /* under RCU */

/* A pipe or device that was opened through holonfs has its proxy file in private_data. */
static inline struct holon_proxy_inode *holon_proxy_inode_of(const struct file *file)
{
	return file_inode(file->private_data ?: file)->i_private;
}

/* Only for files of kind KPI_FILE_TTY. */
static inline struct tty_struct *holon_tty_of(const struct file *file)
{
	return ((struct tty_file_private *)file->private_data)->tty;
}

#endif
