// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Continues a recvmmsg(2) that a freeze has interrupted after its first message. The kernel exports
 * nothing that takes a program's struct msghdr, so this file fills it in as recvmsg(2) does.
 */
#include <linux/file.h>
#include <linux/net.h>
#include <linux/socket.h>
#include <linux/time64.h>
#include <linux/uaccess.h>
#include <linux/uio.h>
#include <net/sock.h>
#include <asm/syscall.h>

#include "syscall_resume.h"

static bool recvmmsg_is_interruption(int error)
{
	return error == EINTR || error == ERESTARTSYS || error == ERESTARTNOINTR;
}

/*
 * The call saves the error that follows its first message in the socket, and the next call returns
 * it. No signal is pending by then, so even a restart code would reach the program.
 */
void holon_recvmmsg_clear_error(struct socket *socket)
{
	const int error = READ_ONCE(socket->sk->sk_err);

	if (recvmmsg_is_interruption(error))
		cmpxchg(&socket->sk->sk_err, error, 0);
}

void holon_recvmmsg_interrupted(const struct pt_regs *regs)
{
	if (regs->orig_ax == __NR_recvmmsg && (long)regs->ax > 0 && !kpi_current_exiting()) {
		CLASS(fd, open)(regs->di);
		struct socket *socket = fd_empty(open) ? NULL : sock_from_file(fd_file(open));

		if (socket && socket->sk)
			holon_recvmmsg_clear_error(socket);
	}
}

/* Stores what the program learns of a message besides its data. `asked` is its original header. */
static int recvmmsg_put(struct mmsghdr __user *entry, const struct user_msghdr *asked,
			const struct msghdr *got, int len)
{
	const size_t control_len = got->msg_control_user - asked->msg_control;
	const size_t name_len = min_t(size_t, got->msg_namelen, sizeof(struct sockaddr_storage));

	if (asked->msg_name &&
	    (copy_to_user(asked->msg_name, got->msg_name,
			  min_t(size_t, name_len, asked->msg_namelen)) ||
	     put_user(got->msg_namelen, &entry->msg_hdr.msg_namelen)))
		return -EFAULT;
	return put_user(got->msg_flags, &entry->msg_hdr.msg_flags) ?:
	       put_user(control_len, &entry->msg_hdr.msg_controllen) ?:
	       put_user(len, &entry->msg_len);
}

static int recvmmsg_one(struct socket *socket, struct mmsghdr __user *entry, unsigned int flags)
{
	struct iovec first, *vectors = &first;
	struct sockaddr_storage name = {};
	struct msghdr message = { .msg_name = &name, .msg_control_is_user = true,
				  .msg_flags = flags & MSG_CMSG_CLOEXEC };
	struct user_msghdr header;
	ssize_t len;

	if (copy_from_user(&header, &entry->msg_hdr, sizeof(header)))
		return -EFAULT;
	if (header.msg_name && header.msg_namelen < 0)
		return -EINVAL;
	if (header.msg_iovlen > UIO_MAXIOV)
		return -EMSGSIZE;
	message.msg_control_user = header.msg_control;
	message.msg_controllen = header.msg_controllen;
	len = import_iovec(ITER_DEST, header.msg_iov, header.msg_iovlen, 1, &vectors,
			   &message.msg_iter);
	if (len < 0)
		return len;
	len = sock_recvmsg(socket, &message, flags);
	kfree(vectors);
	return len < 0 ? len : recvmmsg_put(entry, &header, &message, len);
}

/*
 * The call looks at its own timeout only after a message, and writes back what is left of it. That
 * value is therefore 0 exactly if the timeout has ended the call.
 */
bool holon_recvmmsg_continue(struct socket *socket, struct pt_regs *regs, unsigned int flags)
{
	struct __kernel_timespec __user *limit = (void __user *)regs->r8;
	const ktime_t began = ktime_get();
	struct timespec64 left = {};
	int rc;

	if (limit && (get_timespec64(&left, limit) || !timespec64_valid(&left) ||
		      !timespec64_to_ns(&left)))
		return false;
	rc = recvmmsg_one(socket, (struct mmsghdr __user *)regs->si + regs->ax, flags);
	if (!rc)
		regs->ax++;
	else if (rc != -EAGAIN && !recvmmsg_is_interruption(-rc))
		WRITE_ONCE(socket->sk->sk_err, -rc);
	if (!limit)
		return true;
	left = ns_to_timespec64(max_t(s64, timespec64_to_ns(&left) - (ktime_get() - began), !!rc));
	return !put_timespec64(&left, limit);
}
