// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Reads the state of a pseudoterminal without changing it, and gives it to a new one.
 *
 * Unread data is in two places: the line discipline of the end that will read it, and the flip
 * buffers in front of that. No interface shows either without consuming it, and the structure of
 * the line discipline is private to n_tty.c. The view of it is therefore tried on a scratch
 * terminal before it is used.
 */
#include <linux/fdtable.h>
#include <linux/major.h>
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/tty.h>
#include <linux/tty_driver.h>
#include <linux/tty_flip.h>
#include <linux/tty_ldisc.h>
#include <linux/uaccess.h>

#include "remote.h"
#include "../task/signal.h"

static_assert(sizeof(struct ktermios) == KPI_PTY_SETTINGS_LEN);
static_assert(sizeof(struct winsize) == sizeof_field(struct kpi_pty_state, size));

struct n_tty_view {
	size_t read_head, commit_head, canon_head;
	size_t echo_head, echo_commit, echo_mark;
	DECLARE_BITMAP(special, 256);
	unsigned long overrun_time;
	unsigned int overruns;
	bool no_room;
	unsigned char quoting:1, erasing:1, raw:1, real_raw:1, canonical:1, push:1;
	u8 data[KPI_PTY_PROCESSED_MAX];
	DECLARE_BITMAP(line_ends, KPI_PTY_PROCESSED_MAX);
	u8 echo[KPI_PTY_PROCESSED_MAX];
	size_t read_tail, line_start, lookahead;
	unsigned int column, canon_column;
	size_t echo_tail;
};

bool kpi_pty_file_of(struct kpi_file *opened, struct kpi_pty_file *out)
{
	struct file *file = (struct file *)opened;
	struct tty_struct *tty, *master;

	if (holon_file_kind(file) != KPI_FILE_TTY || (file->f_mode & FMODE_PATH) ||
	    tty_hung_up_p(file))
		return false;
	tty = holon_tty_of(file);
	if (tty->driver->type != TTY_DRIVER_TYPE_PTY)
		return false;
	master = tty->driver->subtype == PTY_TYPE_MASTER ? tty : tty->link;
	out->terminal = (unsigned long)master;
	if (tty == master)
		out->role = KPI_PTY_MASTER;
	else if (imajor(file_inode(file)) == TTYAUX_MAJOR)
		out->role = KPI_PTY_CONTROLLING;
	else
		out->role = KPI_PTY_SLAVE;
	return master->driver->major == UNIX98_PTY_MASTER_MAJOR;
}

static struct tty_struct *pty_master_of(struct kpi_file *file)
{
	struct kpi_pty_file its;

	if (!kpi_pty_file_of(file, &its) || its.role != KPI_PTY_MASTER)
		return NULL;
	return holon_tty_of((struct file *)file);
}

/* The slave's node in devpts, which exists as long as the master is open. */
static struct inode *pty_inode(struct tty_struct *master)
{
	return d_inode((struct dentry *)master->link->driver_data);
}

/* References to the line disciplines of both ends, which keep their data from being freed. */
struct pty_disciplines {
	struct tty_ldisc *master, *slave;
};

static void pty_disciplines_put(struct pty_disciplines held)
{
	if (held.slave)
		tty_ldisc_deref(held.slave);
	if (held.master)
		tty_ldisc_deref(held.master);
}

static struct pty_disciplines pty_disciplines_get(struct tty_struct *master)
{
	return (struct pty_disciplines){ tty_ldisc_ref(master), tty_ldisc_ref(master->link) };
}

DEFINE_CLASS(pty_disciplines, struct pty_disciplines, pty_disciplines_put(_T),
	     pty_disciplines_get(master), struct tty_struct *master)

static bool pty_are_ordinary(struct pty_disciplines held)
{
	return held.master && held.slave && held.master->ops->num == N_TTY &&
	       held.slave->ops->num == N_TTY;
}

/* Types a line and a half on a new terminal, and reads the line. */
static bool pty_view_fits(struct file *file, struct tty_struct *master)
{
	CLASS(pty_disciplines, held)(master);
	struct tty_struct *slave = master->link;
	struct n_tty_view *view = slave->disc_data;
	void *cookie = NULL;
	size_t last;
	u8 line[8];

	if (!pty_are_ordinary(held) || get_kernel_nofault(last, &view->echo_tail))
		return false;
	held.slave->ops->receive_buf(slave, "a\nbcd", NULL, 5);
	if (view->line_ends[0] != BIT(1) || view->read_tail ||
	    held.slave->ops->read(slave, file, line, sizeof(line), &cookie, 0) != 2)
		return false;
	return view->read_head == 5 && view->canon_head == 2 && view->read_tail == 2 &&
	       view->canonical && !view->raw && view->data[2] == 'b' && view->column == 3 &&
	       view->echo_tail && view->echo_tail == view->echo_head;
}

/* Returns -EOPNOTSUPP if the view does not fit, or else the error of the scratch terminal. */
static int pty_try_view(void)
{
	static bool fits;
	struct tty_struct *master;
	struct kpi_path root;
	struct file *file;

	if (READ_ONCE(fits))
		return 0;
	kpi_machine_root(&root);
	file = file_open_root((struct path *)&root, "dev/ptmx", O_RDWR | O_NOCTTY | O_NONBLOCK, 0);
	kpi_path_put(&root);
	if (IS_ERR(file))
		return PTR_ERR(file);
	master = pty_master_of((struct kpi_file *)file);
	if (master && pty_view_fits(file, master))
		WRITE_ONCE(fits, true);
	/* A restore may be about to need its number. */
	__fput_sync(file);
	return READ_ONCE(fits) ? 0 : -EOPNOTSUPP;
}

static u32 pty_count_files(struct tty_struct *tty)
{
	struct tty_file_private *entry;
	u32 count = 0;

	guard(spinlock)(&tty->files_lock);
	list_for_each_entry(entry, &tty->tty_files, list)
		count += !tty_hung_up_p(entry->file);
	return count;
}

static void pty_read_control(struct tty_struct *slave, struct task_struct *viewer,
			     struct kpi_pty_state *out)
{
	struct pid_namespace *ns;

	guard(rcu)();
	guard(spinlock_irq)(&slave->ctrl.lock);
	ns = task_active_pid_ns(viewer);
	out->session = ns ? pid_nr_ns(slave->ctrl.session, ns) : 0;
	out->foreground = ns ? pid_nr_ns(slave->ctrl.pgrp, ns) : 0;
	out->has_foreign_session = slave->ctrl.session && !out->session;
	out->packet_status = slave->ctrl.pktstatus;
}

int kpi_pty_state_of(struct kpi_file *file, struct task_struct *viewer, struct kpi_pty_state *out)
{
	struct tty_struct *master = pty_master_of(file), *slave;
	const struct n_tty_view *view;
	const struct inode *inode;
	int rc;

	if (!master)
		return -ENOTTY;
	slave = master->link;
	inode = pty_inode(master);
	*out = (struct kpi_pty_state){
		.number = master->index,
		.user = i_uid_read(inode),
		.group = i_gid_read(inode),
		.mode = inode->i_mode & S_IRWXUGO,
		.modes = (READ_ONCE(master->ctrl.packet) ? KPI_PTY_PACKETS : 0) |
			 (test_bit(TTY_PTY_LOCK, &master->flags) ? KPI_PTY_LOCKED : 0) |
			 (test_bit(TTY_EXCLUSIVE, &slave->flags) ? KPI_PTY_EXCLUSIVE : 0) |
			 (test_bit(TTY_OTHER_CLOSED, &master->flags) ? KPI_PTY_SLAVE_CLOSED : 0),
		.open_files = pty_count_files(master) + pty_count_files(slave),
	};
	pty_read_control(slave, viewer, out);
	/* Only the copy of a frozen job's terminal is used, so these need no lock. */
	memcpy(out->size, &slave->winsize, sizeof(out->size));
	memcpy(out->settings, &slave->termios, sizeof(out->settings));
	rc = pty_try_view();
	out->lacks_scratch = rc && rc != -EOPNOTSUPP;
	if (rc || memchr_inv(&slave->termios_locked, 0, sizeof(struct ktermios)))
		return 0;

	CLASS(pty_disciplines, held)(master);
	out->is_supported = pty_are_ordinary(held);
	view = slave->disc_data;
	if (out->is_supported)
		out->has_pending_echo = READ_ONCE(view->echo_head) != READ_ONCE(view->echo_tail);
	return 0;
}

/* The caller holds the lock of the flip buffers. */
static int pty_peek_end(struct tty_struct *tty, struct kpi_pty_queue *out)
{
	const struct n_tty_view *view = tty->disc_data;
	const size_t tail = READ_ONCE(view->read_tail);
	size_t len = READ_ONCE(view->read_head) - tail;
	u32 line_ends_len = 0;

	if (len > KPI_PTY_PROCESSED_MAX || len > out->len || len > out->line_ends_len * 8)
		return -E2BIG;
	memset(out->line_ends, 0, out->line_ends_len);
	for (size_t i = 0; i < len; i++) {
		const size_t at = (tail + i) % KPI_PTY_PROCESSED_MAX;

		out->unread[i] = view->data[at];
		if (test_bit(at, view->line_ends)) {
			out->line_ends[i / 8] |= BIT(i % 8);
			line_ends_len = i / 8 + 1;
		}
	}
	out->processed_len = len;
	out->line_ends_len = line_ends_len;
	for (struct tty_buffer *it = tty->port->buf.head; it; it = smp_load_acquire(&it->next)) {
		const size_t count = smp_load_acquire(&it->commit) - it->read;

		if (count > out->len - len)
			return -E2BIG;
		memcpy(out->unread + len, char_buf_ptr(it, it->read), count);
		len += count;
	}
	out->len = len;
	out->columns[0] = view->column;
	out->columns[1] = view->canon_column;
	out->modes = (tty->flow.stopped ? KPI_PTY_END_STOPPED : 0) |
		     (tty->flow.tco_stopped ? KPI_PTY_END_SUSPENDED : 0) |
		     (view->quoting ? KPI_PTY_END_QUOTING : 0) |
		     (view->erasing ? KPI_PTY_END_ERASING : 0);
	return 0;
}

/*
 * The input stays locked throughout, because processing it would echo it into the output.
 * tty_buffer_lock_exclusive() would interrupt the worker, which is not always restarted afterwards.
 */
int kpi_pty_peek(struct kpi_file *file, struct kpi_pty_queue *input, struct kpi_pty_queue *output)
{
	struct tty_struct *master = pty_master_of(file);
	const int rc = master ? pty_try_view() : -ENOTTY;

	if (rc)
		return rc;

	CLASS(pty_disciplines, held)(master);
	if (!pty_are_ordinary(held))
		return -ESTALE;
	guard(mutex)(&master->link->port->buf.lock);
	guard(mutex)(&master->port->buf.lock);
	return pty_peek_end(master->link, input) ?: pty_peek_end(master, output);
}

/* No exported function opens the slave, so this goes through a descriptor. */
struct kpi_file *kpi_pty_open_slave(struct kpi_file *opened, u32 flags, int *err)
{
	struct tty_struct *master = pty_master_of(opened);
	struct file *file = (struct file *)opened, *slave;
	long fd = -ENOTTY;

	flags = (flags & (O_ACCMODE | O_LARGEFILE)) | O_NOCTTY;
	if (master) {
		clear_bit(TTY_PTY_LOCK, &master->flags);
		fd = file->f_op->unlocked_ioctl(file, TIOCGPTPEER, flags);
	}
	*err = fd < 0 ? fd : -EBADF;
	if (fd < 0)
		return NULL;
	slave = fget(fd);
	close_fd(fd);
	return (struct kpi_file *)slave;
}

/* A leader gets it by the rules of TIOCSCTTY, and another member as if by a fork. */
int kpi_pty_control(struct kpi_file *file, struct task_struct *task)
{
	struct tty_struct *master = pty_master_of(file), *slave;
	spinlock_t *held;
	int rc = -EPERM;

	if (!master)
		return -ENOTTY;
	slave = master->link;
	tty_lock(slave);
	held = holon_signals_lock(task);
	if (held && !task->signal->tty) {
		guard(spinlock)(&slave->ctrl.lock);
		if (task->signal->leader && !slave->ctrl.session) {
			slave->ctrl.session = get_pid(task_session(task));
			put_pid(xchg(&slave->ctrl.pgrp, get_pid(task_pgrp(task))));
		}
		if (slave->ctrl.session == task_session(task)) {
			task->signal->tty = tty_kref_get(slave);
			rc = 0;
		}
	}
	if (held)
		spin_unlock_irq(held);
	tty_unlock(slave);
	return held ? rc : -ESRCH;
}

static int pty_fill_processed(struct tty_struct *tty, const struct kpi_pty_queue *saved)
{
	struct n_tty_view *view = tty->disc_data;
	const u32 len = saved->processed_len;

	guard(rwsem_write)(&tty->termios_rwsem);
	if (len > KPI_PTY_PROCESSED_MAX || len > saved->len || view->read_head)
		return -EINVAL;
	memcpy(view->data, saved->unread, len);
	for (u32 i = 0; view->canonical && i < len && i / 8 < saved->line_ends_len; i++) {
		if (saved->line_ends[i / 8] & BIT(i % 8)) {
			__set_bit(i, view->line_ends);
			view->canon_head = i + 1;
		}
	}
	view->read_head = len;
	view->commit_head = len;
	view->column = saved->columns[0];
	view->canon_column = saved->columns[1];
	view->quoting = view->canonical && (saved->modes & KPI_PTY_END_QUOTING);
	view->erasing = view->canonical && (saved->modes & KPI_PTY_END_ERASING);
	return 0;
}

/* What fitted on the source may exceed the limit here, where the buffers have other sizes. */
static int pty_fill_queued(struct tty_struct *tty, const struct kpi_pty_queue *saved)
{
	const size_t len = saved->len - saved->processed_len;
	struct tty_port *port = tty->port;
	const int limit = port->buf.mem_limit;
	size_t queued;

	if (!len)
		return 0;
	guard(spinlock_irqsave)(&port->lock);
	tty_buffer_set_limit(port, INT_MAX);
	queued = tty_insert_flip_string(port, saved->unread + saved->processed_len, len);
	tty_buffer_set_limit(port, limit);
	tty_flip_buffer_push(port);
	return queued == len ? 0 : -ENOMEM;
}

static void pty_restore_flow(struct tty_struct *tty, u32 modes)
{
	guard(spinlock_irq)(&tty->flow.lock);
	tty->flow.stopped = modes & KPI_PTY_END_STOPPED;
	tty->flow.tco_stopped = modes & KPI_PTY_END_SUSPENDED;
}

static int pty_restore_owner(struct inode *inode, const struct kpi_pty_state *state)
{
	const kuid_t user = make_kuid(&init_user_ns, state->user);
	const kgid_t group = make_kgid(&init_user_ns, state->group);

	if (!uid_valid(user))
		return -EINVAL;
	inode_lock(inode);
	inode->i_uid = user;
	if (gid_valid(group))
		inode->i_gid = group;
	inode->i_mode = (inode->i_mode & S_IFMT) | (state->mode & S_IRWXUGO);
	inode_unlock(inode);
	return 0;
}

static void pty_restore_modes(struct tty_struct *master, const struct kpi_pty_state *state)
{
	struct tty_struct *slave = master->link;

	/* A resize would signal the foreground group. */
	scoped_guard(mutex, &slave->winsize_mutex) {
		memcpy(&slave->winsize, state->size, sizeof(state->size));
		master->winsize = slave->winsize;
	}
	scoped_guard(spinlock_irq, &slave->ctrl.lock)
		slave->ctrl.pktstatus = state->packet_status;
	scoped_guard(spinlock_irq, &master->ctrl.lock)
		master->ctrl.packet = state->modes & KPI_PTY_PACKETS;
	assign_bit(TTY_PTY_LOCK, &master->flags, state->modes & KPI_PTY_LOCKED);
	assign_bit(TTY_EXCLUSIVE, &slave->flags, state->modes & KPI_PTY_EXCLUSIVE);
	if ((state->modes & KPI_PTY_SLAVE_CLOSED) && !pty_count_files(slave)) {
		set_bit(TTY_IO_ERROR, &slave->flags);
		set_bit(TTY_OTHER_CLOSED, &master->flags);
	}
}

int kpi_pty_restore(struct kpi_file *file, const struct kpi_pty_state *state,
		    const struct kpi_pty_queue *input, const struct kpi_pty_queue *output)
{
	struct tty_struct *master = pty_master_of(file), *slave;
	const int rc = master ? pty_try_view() : -ENOTTY;
	struct ktermios settings;

	if (rc)
		return rc;
	slave = master->link;

	CLASS(pty_disciplines, held)(master);
	if (!pty_are_ordinary(held))
		return -EOPNOTSUPP;
	memcpy(&settings, state->settings, sizeof(settings));
	tty_set_termios(slave, &settings);
	pty_restore_modes(master, state);
	pty_restore_flow(master, output->modes);
	pty_restore_flow(slave, input->modes);
	/* The queued input comes last, because its echo has to follow the output. */
	return pty_restore_owner(pty_inode(master), state) ?:
	       pty_fill_processed(master, output) ?: pty_fill_processed(slave, input) ?:
	       pty_fill_queued(master, output) ?: pty_fill_queued(slave, input);
}
