// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Finishes a blocking transfer that a freeze has cut short. A program without signal handlers may
 * rely on the full count. The registers say how much is left, so the image needs nothing else but
 * the deadline, if the socket has a timeout.
 */
#include <linux/compat.h>
#include <linux/file.h>
#include <linux/major.h>
#include <linux/module.h>
#include <linux/net.h>
#include <linux/sched/signal.h>
#include <linux/slab.h>
#include <linux/uio.h>
#include <net/sock.h>
#include <net/tcp_states.h>
#include <asm/syscall.h>

#include "../fd/remote.h"
#include "../net/socket.h"
#include "syscall_guard.h"
#include "syscall_resume.h"
#include "task_work.h"

/* The minor numbers of /dev/zero, /dev/random and /dev/urandom. */
#define TRANSFER_ENDLESS_DEVICES (BIT(5) | BIT(8) | BIT(9))
#define TRANSFER_SEND_FLAGS (MSG_NOSIGNAL | MSG_MORE | MSG_EOR)
/* With any other flag, recvmmsg(2) does not wait for a second message. */
#define TRANSFER_RECVMMSG_FLAGS \
	(MSG_CMSG_CLOEXEC | MSG_NOSIGNAL | MSG_PEEK | MSG_TRUNC | MSG_WAITALL)
/* The two bytes of the SYSCALL instruction, as a little-endian word. */
#define TRANSFER_SYSCALL_INSN 0x050f

static unsigned int transfer_flags(const struct pt_regs *regs)
{
	switch (regs->orig_ax) {
	case __NR_sendmsg:
		return regs->dx;
	case __NR_sendto:
	case __NR_recvfrom:
	case __NR_recvmmsg:
		return regs->r10;
	default:
		return 0;
	}
}

bool holon_transfer_may_be_short(const struct pt_regs *regs)
{
	if ((long)regs->ax <= 0 || in_compat_syscall() || current->ptrace || kpi_current_exiting())
		return false;
	switch (regs->orig_ax) {
	case __NR_read:
	case __NR_write:
	case __NR_sendto:
		return regs->ax < regs->dx && !(transfer_flags(regs) & ~TRANSFER_SEND_FLAGS);
	case __NR_writev:
	case __NR_sendmsg:
		return !(transfer_flags(regs) & ~TRANSFER_SEND_FLAGS);
	case __NR_recvfrom:
		return regs->ax < regs->dx && transfer_flags(regs) == MSG_WAITALL;
	case __NR_recvmmsg:
		return regs->ax < (u32)regs->dx &&
		       !(transfer_flags(regs) & ~TRANSFER_RECVMMSG_FLAGS);
	default:
		return false;
	}
}

/*
 * Whether ax is the result of a 64-bit call. It is the call's number if the call has been rewound.
 * The module marks its own rewinds in orig_ax, but the kernel leaves no mark, and a write can
 * return 1. Only the instruction at ip tells these apart: cx is no guide, because SYSCALL does not
 * set it under FRED. The previous instruction reveals an `int $0x80`, of which an image has no
 * other trace.
 */
static bool transfer_has_returned(const struct pt_regs *regs)
{
	const u16 __user *next = (const u16 __user *)regs->ip;
	u16 code;

	if (!get_user(code, next - 1) && code != TRANSFER_SYSCALL_INSN)
		return false;
	return regs->ax != regs->orig_ax ||
	       (!get_user(code, next) && code != TRANSFER_SYSCALL_INSN);
}

/* Whether the call would have gone on until it had transferred everything. */
static bool transfer_is_complete_on(struct file *file, unsigned long number)
{
	const struct socket *socket = sock_from_file(file);
	const struct inode *inode = file_inode(file);
	u32 kind = holon_file_kind(file);

	if (file->f_flags & O_NONBLOCK)
		return false;
	if (number == __NR_read)
		return kind == KPI_FILE_CHAR && imajor(inode) == MEM_MAJOR &&
		       iminor(inode) < BITS_PER_LONG &&
		       (BIT(iminor(inode)) & TRANSFER_ENDLESS_DEVICES);
	if (socket)
		return socket->type == SOCK_STREAM || number == __NR_recvmmsg;
	if (kind == KPI_FILE_PROXY)
		kind = holon_proxy_inode_of(file)->info.kind;
	return (number == __NR_write || number == __NR_writev) &&
	       (kind == KPI_FILE_PIPE || kind == KPI_FILE_FIFO || kind == KPI_FILE_TTY);
}

/* Returns a negative number on failure. `vectors` is as for import_iovec(), with room for one. */
static ssize_t transfer_import(const struct pt_regs *regs, struct iovec **vectors,
			       struct iov_iter *iter)
{
	const bool reads = regs->orig_ax == __NR_read || regs->orig_ax == __NR_recvfrom;
	void __user *address = (void __user *)regs->si;
	struct user_msghdr header = { .msg_iov = address, .msg_iovlen = regs->dx };

	if (regs->orig_ax != __NR_writev && regs->orig_ax != __NR_sendmsg) {
		*vectors = NULL;
		return import_ubuf(reads ? ITER_DEST : ITER_SOURCE, address, regs->dx, iter);
	}
	if (regs->orig_ax == __NR_sendmsg && copy_from_user(&header, address, sizeof(header)))
		return -EFAULT;
	return import_iovec(ITER_SOURCE, header.msg_iov, header.msg_iovlen, 1, vectors, iter);
}

/* TCP leaves the error that has ended a connection pending if a call has a count to return. */
static void transfer_keep_error(struct sock *sk, int error)
{
	const bool is_of_call = error == EAGAIN || error == EINTR || error == EFAULT ||
				error == EPIPE || error == ENOTCONN || error >= ERESTARTSYS;

	if (!is_of_call && sk_is_tcp(sk) && READ_ONCE(sk->sk_state) == TCP_CLOSE)
		cmpxchg(&sk->sk_err, 0, error);
}

/* Control messages have gone with the first bytes. A socket raises no SIGPIPE after those. */
static ssize_t transfer_once(struct file *file, struct msghdr *message, unsigned int flags)
{
	const bool reads = iov_iter_rw(&message->msg_iter) == READ;
	struct socket *socket = sock_from_file(file);
	bool is_proxy;
	int done;

	if (!socket)
		return (reads ? vfs_iter_read : vfs_iter_write)(file, &message->msg_iter, NULL, 0);
	is_proxy = holon_proxy_socket_ctx(file);
	if (is_proxy)
		flags |= HOLON_MSG_CONTINUES;
	if (reads) {
		done = sock_recvmsg(socket, message, flags);
	} else {
		message->msg_flags = flags | MSG_NOSIGNAL;
		done = sock_sendmsg(socket, message);
	}
	if (done < 0 && !is_proxy)
		transfer_keep_error(socket->sk, -done);
	return done;
}

/* Returns whether something is left. After an error, the call returns the count so far. */
static bool transfer_bytes(struct file *file, struct pt_regs *regs, unsigned int flags, size_t most)
{
	struct iovec first, *vectors = &first;
	struct msghdr message = {};
	ssize_t left, done = 0;

	if (transfer_import(regs, &vectors, &message.msg_iter) < 0)
		return false;
	iov_iter_advance(&message.msg_iter, regs->ax);
	left = iov_iter_count(&message.msg_iter);
	iov_iter_truncate(&message.msg_iter, most);
	if (left)
		done = transfer_once(file, &message, flags);
	kfree(vectors);
	if (done > 0)
		regs->ax += done;
	return done < left;
}

/*
 * Makes one attempt, and returns whether another must follow. Even a late one takes what has come
 * during the freeze. If progress renews the timeout, the old deadline covers only the next piece.
 */
static bool transfer_attempt(struct file *file, struct pt_regs *regs, struct hrtimer *timer)
{
	const ktime_t deadline = holon_timeout_noted();
	const bool is_late = deadline && ktime_get() >= deadline;
	const bool has_messages = regs->orig_ax == __NR_recvmmsg;
	const bool is_piece = has_messages || (deadline && holon_timeout_is_renewed(regs));
	const unsigned int flags = transfer_flags(regs) | (is_late ? MSG_DONTWAIT : 0);
	const unsigned long before = regs->ax;
	bool is_short;

	if (deadline && !is_late)
		hrtimer_start(timer, deadline, HRTIMER_MODE_ABS);
	if (has_messages)
		is_short = holon_recvmmsg_continue(sock_from_file(file), regs, flags);
	else
		is_short = transfer_bytes(file, regs, flags, is_piece ? PAGE_SIZE : SIZE_MAX);
	hrtimer_cancel(timer);
	if (is_piece && regs->ax != before) {
		holon_timeout_note(0);
		return is_short;
	}
	/* A proxy has noted the end of a timeout that began with this attempt. */
	if (deadline)
		holon_timeout_note(deadline);
	if (!is_short || !test_thread_flag(TIF_NOTIFY_SIGNAL))
		return false;
	/* A freeze that is already queued must find the deadline, even if that has passed. */
	return !deadline || ktime_get() < deadline || task_work_pending(current);
}

/* Has the caller return home if its call has a buffer in uncached memory. Says whether it does. */
static bool transfer_is_uncached(struct pt_regs *regs)
{
	struct kpi_syscall call;

	holon_syscall_read(regs, &call);
	return kapi_uncached_holds_call(&call);
}

static bool transfer_rest(struct pt_regs *regs, struct hrtimer *timer)
{
	CLASS(fd, open)(regs->di);

	if (fd_empty(open) || !transfer_is_complete_on(fd_file(open), regs->orig_ax) ||
	    !transfer_has_returned(regs))
		return false;
	return transfer_is_uncached(regs) || transfer_attempt(fd_file(open), regs, timer);
}

/* A frozen thread blocks its signals, so even those that it ignores have been queued. */
static void transfer_drop_ignored_signals(void)
{
	kernel_siginfo_t info;
	enum pid_type type;
	sigset_t kept;

	guard(spinlock_irq)(&current->sighand->siglock);
	kept = current->blocked;
	for (int signo = 1; signo <= _NSIG; signo++) {
		const __sighandler_t handler = current->sighand->action[signo - 1].sa.sa_handler;

		if (handler != SIG_IGN && (handler != SIG_DFL || !sig_kernel_ignore(signo)))
			sigaddset(&kept, signo);
	}
	while (dequeue_signal(&kept, &info, &type))
		;
	/* The parent has yet to be told of a SIGCONT. */
	if (current->signal->flags & SIGNAL_CLD_MASK)
		set_thread_flag(TIF_SIGPENDING);
}

/* Returns whether the work has to run again. */
static bool transfer_step(struct timed_work *transfer)
{
	struct pt_regs *regs = current_pt_regs();

	if (!holon_transfer_may_be_short(regs))
		return false;
	/* Work that is already queued could not interrupt a wait, and may be a freeze. */
	clear_notify_signal();
	if (transfer->work.next || task_work_pending(current))
		return true;
	transfer_drop_ignored_signals();
	return !task_sigpending(current) && transfer_rest(regs, &transfer->timer);
}

static void transfer_queue(struct timed_work *transfer, bool is_needed)
{
	if (is_needed && !holon_task_work_add(current, &transfer->work, TWA_NONE))
		return;
	holon_timeout_note(0);
	if (transfer)
		holon_timed_work_free(transfer);
}

static void transfer_run(struct callback_head *work)
{
	struct timed_work *transfer = container_of(work, struct timed_work, work);

	/* Two of these would give way to each other forever. */
	for (const struct callback_head *other = work->next; other; other = other->next)
		if (other->func == work->func)
			return holon_timed_work_free(transfer);
	transfer_queue(transfer, transfer_step(transfer));
}

/* The caller is task work, so the kernel runs the new work without a notification. */
void holon_transfer_resume(void)
{
	struct timed_work *transfer;

	if (!holon_transfer_may_be_short(current_pt_regs()))
		return;
	transfer = holon_timed_work_new(transfer_run);
	transfer_queue(transfer, transfer);
}
