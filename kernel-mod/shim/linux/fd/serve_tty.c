// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * ioctls on terminals and pipes, on behalf of a process on another node. A kernel thread has
 * neither user memory nor a controlling terminal, so most are implemented with the functions of the
 * tty layer.
 */
#include <linux/fs.h>
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/tty.h>
#include <linux/tty_driver.h>
#include <linux/tty_ldisc.h>

#include "remote.h"

/* Limits how long draining the output may delay the file's other requests. */
#define DRAIN_TICKS_MAX (5 * HZ)
/* The same limit for a break, in tenths of a second. */
#define BREAK_TENTHS_MAX 10

static_assert(sizeof(struct termios2) == sizeof(struct ktermios));

/* Each entry needs a probe in the testbed's forwarded_probes.py. */
static const struct {
	u32 cmd, dir, len;
} forwarded_file_ioctls[] = {
	{ TCSBRK, KPI_IOCTL_NUMBER },
	{ TCSBRKP, KPI_IOCTL_NUMBER },
	{ TIOCSBRK, KPI_IOCTL_NUMBER },
	{ TIOCCBRK, KPI_IOCTL_NUMBER },
	{ TCXONC, KPI_IOCTL_NUMBER },
	{ TCFLSH, KPI_IOCTL_NUMBER },
	{ TIOCEXCL, KPI_IOCTL_NUMBER },
	{ TIOCNXCL, KPI_IOCTL_NUMBER },
	{ TCGETS, KPI_IOCTL_OUT, sizeof(struct termios) },
	{ TCSETS, KPI_IOCTL_IN, sizeof(struct termios) },
	{ TCSETSW, KPI_IOCTL_IN, sizeof(struct termios) },
	{ TCSETSF, KPI_IOCTL_IN, sizeof(struct termios) },
	{ TCGETS2, KPI_IOCTL_OUT, sizeof(struct termios2) },
	{ TCSETS2, KPI_IOCTL_IN, sizeof(struct termios2) },
	{ TCSETSW2, KPI_IOCTL_IN, sizeof(struct termios2) },
	{ TCSETSF2, KPI_IOCTL_IN, sizeof(struct termios2) },
	{ TIOCGWINSZ, KPI_IOCTL_OUT, sizeof(struct winsize) },
	{ TIOCSWINSZ, KPI_IOCTL_IN, sizeof(struct winsize) },
	{ TIOCSPGRP, KPI_IOCTL_IN, sizeof(int) },
	{ FIONREAD, KPI_IOCTL_OUT, sizeof(int) },
	{ TIOCOUTQ, KPI_IOCTL_OUT, sizeof(int) },
	{ TIOCGPGRP, KPI_IOCTL_OUT, sizeof(int) },
	{ TIOCGSID, KPI_IOCTL_OUT, sizeof(int) },
	{ TIOCGETD, KPI_IOCTL_OUT, sizeof(int) },
	{ TIOCGPTN, KPI_IOCTL_OUT, sizeof(int) },
	{ TIOCGEXCL, KPI_IOCTL_OUT, sizeof(int) },
};

u32 kpi_ioctl_dir(u32 cmd, size_t *len)
{
	for (size_t i = 0; i < ARRAY_SIZE(forwarded_file_ioctls); i++) {
		if (forwarded_file_ioctls[i].cmd == cmd) {
			*len = forwarded_file_ioctls[i].len;
			return forwarded_file_ioctls[i].dir;
		}
	}
	*len = 0;
	return KPI_IOCTL_UNKNOWN;
}

bool kpi_ioctl_changes_terminal(u32 cmd)
{
	size_t len;
	const u32 dir = kpi_ioctl_dir(cmd, &len);

	return (dir == KPI_IOCTL_IN || dir == KPI_IOCTL_NUMBER) && cmd != TIOCSWINSZ &&
	       cmd != TIOCEXCL && cmd != TIOCNXCL;
}

static bool is_master(const struct tty_struct *tty)
{
	return tty->driver->type == TTY_DRIVER_TYPE_PTY &&
	       tty->driver->subtype == PTY_TYPE_MASTER;
}

static void get_termios(struct tty_struct *tty, u8 *buf, size_t len)
{
	down_read(&tty->termios_rwsem);
	memcpy(buf, &tty->termios, len);
	up_read(&tty->termios_rwsem);
}

/* It is encoded like the output speed, in higher bits. Without any, the two are equal. */
static speed_t input_speed(const struct ktermios *t)
{
	const struct ktermios input = { .c_cflag = (t->c_cflag & CIBAUD) >> IBSHIFT,
					.c_ospeed = t->c_ispeed };

	return tty_termios_baud_rate(input.c_cflag ? &input : t);
}

static s64 set_termios(struct tty_struct *tty, const u8 *buf, size_t len, bool drain, bool flush)
{
	struct ktermios t;

	get_termios(tty, (u8 *)&t, sizeof(t));
	memcpy(&t, buf, len);
	t.c_ospeed = tty_termios_baud_rate(&t);
	t.c_ispeed = input_speed(&t);
	if (drain)
		tty_wait_until_sent(tty, DRAIN_TICKS_MAX);
	if (flush)
		tty_perform_flush(tty, TCIFLUSH);
	tty_set_termios(tty, &t);
	return 0;
}

static s64 set_winsize(struct tty_struct *tty, struct winsize *ws)
{
	return tty->ops->resize ? tty->ops->resize(tty, ws) : tty_do_resize(tty, ws);
}

static s64 get_winsize(struct tty_struct *tty, u8 *buf)
{
	mutex_lock(&tty->winsize_mutex);
	memcpy(buf, &tty->winsize, sizeof(tty->winsize));
	mutex_unlock(&tty->winsize_mutex);
	return 0;
}

/* Returns the PID in its own namespace. A job's PIDs are the same on all nodes. */
static s64 put_pid_number(struct pid *pid, u8 *buf)
{
	int nr = pid ? pid_nr_ns(pid, ns_of_pid(pid)) : 0;

	memcpy(buf, &nr, sizeof(nr));
	put_pid(pid);
	return pid ? 0 : -ENOTTY;
}

static struct pid *session_of(struct tty_struct *tty)
{
	struct pid *pid;

	spin_lock_irq(&tty->ctrl.lock);
	pid = get_pid(tty->ctrl.session);
	spin_unlock_irq(&tty->ctrl.lock);
	return pid;
}

static s64 set_pgrp(struct tty_struct *tty, const u8 *buf)
{
	struct pid *session = session_of(tty);
	int nr, rc;

	memcpy(&nr, buf, sizeof(nr));
	if (!session)
		return -ENOTTY;
	scoped_guard(rcu)
		rc = holon_tty_set_foreground(tty, find_pid_ns(nr, ns_of_pid(session)));
	put_pid(session);
	return rc;
}

static s64 put_int(u8 *buf, int value)
{
	memcpy(buf, &value, sizeof(value));
	return 0;
}

static s64 line_discipline(struct tty_struct *tty, u8 *buf)
{
	struct tty_ldisc *ld = tty_ldisc_ref_wait(tty);

	if (!ld)
		return -EIO;
	put_int(buf, ld->ops->num);
	tty_ldisc_deref(ld);
	return 0;
}

static s64 tty_request(struct file *file, u32 cmd, u64 arg, u8 *buf, size_t len)
{
	struct tty_struct *tty = holon_tty_of(file);
	struct tty_struct *real = is_master(tty) ? tty->link : tty;

	switch (cmd) {
	case TCGETS:
	case TCGETS2:
		get_termios(real, buf, len);
		return 0;
	case TCSETS:
	case TCSETS2:
		return set_termios(real, buf, len, false, false);
	case TCSETSW:
	case TCSETSW2:
		return set_termios(real, buf, len, true, false);
	case TCSETSF:
	case TCSETSF2:
		return set_termios(real, buf, len, true, true);
	case TIOCGWINSZ:
		return get_winsize(tty, buf);
	case TIOCSWINSZ:
		return set_winsize(tty, (struct winsize *)buf);
	case TIOCGPGRP:
		/* A master reports 0 if there is no foreground group. */
		return put_pid_number(tty_get_pgrp(real), buf) && !is_master(tty) ? -ENOTTY : 0;
	case TIOCGSID:
		return put_pid_number(session_of(real), buf);
	case TIOCSPGRP:
		return set_pgrp(real, buf);
	case TIOCOUTQ:
		return put_int(buf, tty_chars_in_buffer(tty));
	case TIOCGETD:
		return line_discipline(tty, buf);
	case TIOCGPTN:
		return is_master(tty) ? put_int(buf, tty->index) : -ENOTTY;
	case TIOCGEXCL:
		return put_int(buf, test_bit(TTY_EXCLUSIVE, &tty->flags));
	default:
		return -ENOTTY;
	}
}

/*
 * The tty layer drains the output without a timeout before these ioctls, so drain it here first. If
 * the terminal is stopped, fail with EINTR, after which programs retry.
 */
static s64 drained_request(struct file *file, u32 cmd, u64 arg)
{
	struct tty_struct *tty = holon_tty_of(file);

	tty_wait_until_sent(tty, DRAIN_TICKS_MAX);
	if (tty_chars_in_buffer(tty))
		return -EINTR;
	if (cmd == TCSBRKP)
		arg = min_t(u64, arg, BREAK_TENTHS_MAX);
	return file->f_op->unlocked_ioctl(file, cmd, arg);
}

static s64 number_request(struct file *file, u32 cmd, u64 arg)
{
	switch (cmd) {
	case TCSBRK:
	case TCSBRKP:
	case TIOCSBRK:
		return drained_request(file, cmd, arg);
	default:
		return file->f_op->unlocked_ioctl(file, cmd, arg);
	}
}

s64 kpi_try_ioctl(struct kpi_file *f, u32 cmd, u64 arg, u8 *buf)
{
	struct file *file = (struct file *)f;
	u32 kind = holon_file_kind(file);
	size_t len;
	u32 dir = kpi_ioctl_dir(cmd, &len);
	s64 rc = -ENOTTY;

	if (cmd == FIONREAD) {
		rc = holon_pipe_unread(file);
		return rc < 0 ? rc : put_int(buf, rc);
	}
	if (kind != KPI_FILE_TTY)
		return rc;
	if (tty_hung_up_p(file))
		return -EIO;
	if (dir == KPI_IOCTL_NUMBER)
		rc = number_request(file, cmd, arg);
	else
		rc = tty_request(file, cmd, arg, buf, len);
	return rc == -ENOIOCTLCMD ? -ENOTTY : rc;
}
