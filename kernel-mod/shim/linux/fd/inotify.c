// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads the watches and the unread events of an inotify instance, and queues such events again. */
#include <linux/fs_struct.h>
#include <linux/fsnotify_backend.h>
#include <linux/inotify.h>
#include <linux/magic.h>
#include <linux/namei.h>

#include "remote.h"

/* The private struct inotify_event_info. */
struct inotify_queued {
	struct fsnotify_event event;
	u32 mask;
	int wd;
	u32 cookie;
	int name_len;
	char name[];
};

/* NULL unless it is an instance, and its overflow event confirms the layout above. */
struct fsnotify_group *holon_inotify_group(struct kpi_file *f)
{
	struct fsnotify_group *group = ((struct file *)f)->private_data;
	const struct inotify_queued *overflow;

	if (!kpi_file_is_inotify(f))
		return NULL;
	overflow = (void *)group->overflow_event;
	if (overflow->mask != IN_Q_OVERFLOW || overflow->wd != -1 || overflow->name_len)
		return NULL;
	return group;
}

/* The group's mutex keeps an attached mark alive. An inotify mark begins with the generic one. */
static struct fsnotify_mark *inotify_next_mark(struct fsnotify_group *group, int *number)
{
	struct fsnotify_mark *mark;

	guard(spinlock)(&group->inotify_data.idr_lock);
	for (; (mark = idr_get_next(&group->inotify_data.idr, number)); *number += 1U) {
		if (mark->flags & FSNOTIFY_MARK_FLAG_ATTACHED)
			return mark;
	}
	return NULL;
}

static s64 inotify_path_of(struct inode *inode, u8 *path, size_t len)
{
	struct dentry *dentry = d_find_alias(inode);
	char *text = dentry ? dentry_path_raw(dentry, path, len) : NULL;

	dput(dentry);
	if (IS_ERR_OR_NULL(text))
		return 0;
	len = strlen(text);
	memmove(path, text, len);
	return len;
}

s64 kpi_inotify_next_watch(struct kpi_file *f, u32 from, struct kpi_inotify_watch *out, u8 *path,
			   size_t len)
{
	struct fsnotify_group *group = holon_inotify_group(f);
	struct super_block *sb = NULL;
	struct fsnotify_mark *mark;
	struct inode *inode = NULL;
	int number = from;
	s64 rc;

	if (!group)
		return -EOPNOTSUPP;
	fsnotify_group_lock(group);
	mark = inotify_next_mark(group, &number);
	if (mark) {
		*out = (struct kpi_inotify_watch){ .number = number };
		out->mask = (mark->mask & IN_ALL_EVENTS) |
			    (mark->flags & FSNOTIFY_MARK_FLAG_EXCL_UNLINK ? IN_EXCL_UNLINK : 0) |
			    (mark->flags & FSNOTIFY_MARK_FLAG_IN_ONESHOT ? IN_ONESHOT : 0);
		inode = READ_ONCE(mark->connector->obj);
	}
	/* A watch does not keep its file system mounted. */
	if (inode && atomic_inc_not_zero(&inode->i_sb->s_active))
		sb = inode->i_sb;
	inode = sb ? igrab(inode) : NULL;
	fsnotify_group_unlock(group);
	rc = mark ? 0 : -ENOENT;
	if (inode) {
		out->dev = sb->s_dev;
		out->ino = inode->i_ino;
		rc = inotify_path_of(inode, path, len);
		iput(inode);
	}
	if (sb)
		deactivate_super(sb);
	return rc;
}

u32 kpi_inotify_cursor(struct kpi_file *f)
{
	struct fsnotify_group *group = holon_inotify_group(f);

	return group ? idr_get_cursor(&group->inotify_data.idr) : 0;
}

/* The caller's own credentials may be overridden by those of the process that it restores. */
bool kpi_inotify_is_reachable(const struct kpi_inotify_watch *watch, struct task_struct *task,
			      const u8 *path_z)
{
	const struct cred *before =
		override_creds(task == current ? get_current_cred() : get_task_cred(task));
	struct path found __free(path_put) = {};
	const bool is_reachable = !holon_task_look_up(task, path_z, 0, &found) &&
				  found.dentry->d_sb->s_dev == watch->dev &&
				  d_inode(found.dentry)->i_ino == watch->ino &&
				  !path_permission(&found, MAY_READ);

	put_cred(revert_creds(before));
	return is_reachable;
}

s64 kpi_inotify_peek(struct kpi_file *f, u8 *out, size_t room)
{
	struct fsnotify_group *group = holon_inotify_group(f);
	struct inotify_queued *it;
	size_t len = 0;

	if (!group)
		return -EOPNOTSUPP;
	guard(spinlock)(&group->notification_lock);
	list_for_each_entry(it, &group->notification_list, event.list) {
		const struct inotify_event header = { it->wd, it->mask, it->cookie, it->name_len };

		if (len + sizeof(header) + header.len <= room) {
			memcpy(out + len, &header, sizeof(header));
			memcpy(out + len + sizeof(header), it->name, header.len);
		}
		len += sizeof(header) + header.len;
	}
	return len;
}

static int inotify_queue_one(struct fsnotify_group *group, const struct inotify_event *header,
			     const u8 *name)
{
	struct fsnotify_event *event = group->overflow_event;
	struct inotify_queued *new;

	if (header->mask != IN_Q_OVERFLOW && READ_ONCE(group->q_len) < group->max_events) {
		new = kzalloc(struct_size(new, name, header->len + 1), GFP_KERNEL_ACCOUNT);
		if (!new)
			return -ENOMEM;
		new->mask = header->mask;
		new->wd = header->wd;
		new->cookie = header->cookie;
		new->name_len = header->len;
		memcpy(new->name, name, header->len);
		event = &new->event;
		fsnotify_init_event(event);
	}
	guard(spinlock)(&group->notification_lock);
	if (list_empty(&event->list)) {
		list_add_tail(&event->list, &group->notification_list);
		group->q_len++;
	}
	return 0;
}

/* Nobody waits for the new instance yet. */
int kpi_inotify_queue(struct kpi_file *f, const u8 *events, size_t len)
{
	struct fsnotify_group *group = holon_inotify_group(f);
	struct inotify_event header;
	int rc = group ? 0 : -EOPNOTSUPP;

	for (size_t at = 0; !rc && at < len; at += header.len) {
		if (len - at < sizeof(header))
			return -EINVAL;
		memcpy(&header, events + at, sizeof(header));
		at += sizeof(header);
		if (header.len > NAME_MAX || header.len > len - at)
			return -EINVAL;
		rc = inotify_queue_one(group, &header, events + at);
	}
	return rc;
}

/* No exported function lists the mounts of a namespace. */
s64 kpi_job_mounts(struct task_struct *init, u8 *out, size_t len)
{
	struct path found __free(path_put) = {};
	struct file *file __free(fput) = NULL;
	s64 rc = holon_task_look_up(init, "/proc/1/mountinfo", 0, &found);
	loff_t at = 0;

	if (rc || found.dentry->d_sb->s_magic != PROC_SUPER_MAGIC)
		return rc ?: -ENOENT;
	file = dentry_open(&found, O_RDONLY, current_cred());
	if (IS_ERR(file))
		return PTR_ERR(file);
	do
		rc = at < len ? kernel_read(file, out + at, len - at, &at) : -EOVERFLOW;
	while (rc > 0);
	return rc ?: at;
}
