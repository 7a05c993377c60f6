// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads and refills the queues of Unix sockets, with the descriptors in their messages. */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/sched/user.h>
#include <linux/uaccess.h>
#include <linux/unaligned.h>
#include <net/af_unix.h>
#include <net/scm.h>

#include "socket.h"

/*
 * MSG_PEEK hands out descriptors only to a process, and the layout of a message's control buffer is
 * private and may be randomized. These are the offsets that kpi_pair_probe() has found, or -1.
 */
static int queue_files_at = -1, queue_consumed_at = -1;

static struct scm_fp_list *queue_files(const struct sk_buff *skb)
{
	return queue_files_at < 0 ? NULL : *(struct scm_fp_list **)(skb->cb + queue_files_at);
}

/* How much of a stream's buffer has been read. */
static u32 queue_consumed(const struct sk_buff *skb)
{
	if (queue_consumed_at < 0)
		return 0;
	return min(READ_ONCE(*(u32 *)(skb->cb + queue_consumed_at)), skb->len);
}

static bool queue_is_list_of(const struct scm_fp_list *list, const struct file *file)
{
	struct file *first;
	short count;

	return !copy_from_kernel_nofault(&count, &list->count, sizeof(count)) && count == 1 &&
	       !copy_from_kernel_nofault(&first, &list->fp[0], sizeof(first)) && first == file;
}

/* Looks into two messages: one of which `consumed` bytes were read, and one that passes `file`. */
static int queue_find_offsets(struct sock *sk, u32 consumed, const struct file *file)
{
	const struct sk_buff *first, *last;
	int files_at = -1, consumed_at = -1, matches = 0;

	guard(spinlock)(&sk->sk_receive_queue.lock);
	if (skb_queue_len(&sk->sk_receive_queue) != 2)
		return -EOPNOTSUPP;
	first = skb_peek(&sk->sk_receive_queue);
	last = skb_peek_tail(&sk->sk_receive_queue);
	for (int at = 0; at < sizeof(first->cb); at += sizeof(u32)) {
		if (*(u32 *)(first->cb + at) == consumed && !*(u32 *)(last->cb + at)) {
			consumed_at = at;
			matches++;
		}
		if (at % sizeof(void *) == 0 && !*(void **)(first->cb + at) &&
		    queue_is_list_of(*(void **)(last->cb + at), file)) {
			files_at = at;
			matches++;
		}
	}
	if (files_at < 0 || consumed_at < 0 || matches != 2)
		return -EOPNOTSUPP;
	queue_files_at = files_at;
	queue_consumed_at = consumed_at;
	return 0;
}

int kpi_pair_probe(void)
{
	u8 data[40] = {};
	struct kvec part = { data, sizeof(data) - 3 };
	struct kpi_file *ends[2];
	struct msghdr msg = {};
	struct sock *receiver;
	int fd, rc = kpi_pair_create(SOCK_STREAM, ends);

	if (rc)
		return rc;
	receiver = holon_unix_sock(ends[1]);
	fd = kpi_file_install(ends[0], O_CLOEXEC);
	rc = fd < 0 ? fd : kpi_pair_send(ends[0], data, sizeof(data), NULL, 0) ?:
			   kpi_pair_send(ends[0], data, 1, (u32 *)&fd, 1);
	if (!rc)
		rc = kernel_recvmsg(receiver->sk_socket, &msg, &part, 1, part.iov_len,
				    MSG_DONTWAIT);
	if (rc >= 0)
		rc = queue_find_offsets(receiver, rc, (struct file *)ends[0]);
	if (fd >= 0)
		close_fd(fd);
	kpi_file_put(ends[0]);
	kpi_file_put(ends[1]);
	return rc;
}

/* A read of a stream ends after a buffer with descriptors, so the boundaries then matter. */
static bool queue_is_one_message(struct sock *sk)
{
	return sk->sk_type == SOCK_STREAM && !atomic_read(&unix_sk(sk)->scm_stat.nr_fds);
}

size_t holon_unix_unread_len(struct sock *sk)
{
	struct sk_buff *skb;
	size_t len = 0;

	if (queue_is_one_message(sk)) {
		len = READ_ONCE(unix_sk(sk)->inq_len);
		return len ? sizeof(u32) + len : 0;
	}
	guard(spinlock)(&sk->sk_receive_queue.lock);
	skb_queue_walk(&sk->sk_receive_queue, skb)
		len += sizeof(u32) + skb->len - queue_consumed(skb);
	return len;
}

/* The queue is read directly, because MSG_PEEK reaches an empty datagram only once. */
static s64 queue_read_messages(struct sock *sk, u8 *out, size_t room)
{
	struct sk_buff *skb;
	size_t len = 0;

	guard(spinlock)(&sk->sk_receive_queue.lock);
	skb_queue_walk(&sk->sk_receive_queue, skb) {
		const u32 consumed = queue_consumed(skb), left = skb->len - consumed;

		if (room - len < sizeof(u32) + left ||
		    skb_copy_bits(skb, consumed, out + len + sizeof(u32), left))
			return -ESTALE;
		put_unaligned_le32(left, out + len);
		len += sizeof(u32) + left;
	}
	return len;
}

s64 kpi_pair_unread(struct kpi_file *f, u8 *out, size_t room)
{
	struct sock *sk = holon_unix_sock(f);
	struct msghdr msg = {};
	struct kvec vec;

	if (!sk)
		return -EINVAL;
	if (!queue_is_one_message(sk))
		return queue_read_messages(sk, out, room);
	if (room <= sizeof(u32))
		return 0;
	vec = (struct kvec){ out + sizeof(u32), room - sizeof(u32) };
	put_unaligned_le32(vec.iov_len, out);
	if (kernel_recvmsg(sk->sk_socket, &msg, &vec, 1, vec.iov_len, MSG_PEEK | MSG_DONTWAIT) !=
	    vec.iov_len)
		return -ESTALE;
	return room;
}

s64 kpi_pair_passed(struct kpi_file *f, struct kpi_pair_passed *out, size_t room)
{
	struct sock *sk = holon_unix_sock(f);
	struct sk_buff *skb;
	size_t count = 0;
	u32 message = 0;

	if (!sk)
		return -EINVAL;
	/* The reader of a stream takes the files out of a buffer that is still queued. */
	if (!mutex_trylock(&unix_sk(sk)->iolock))
		return -EBUSY;
	spin_lock(&sk->sk_receive_queue.lock);
	skb_queue_walk(&sk->sk_receive_queue, skb) {
		const struct scm_fp_list *list = queue_files(skb);

		for (int i = 0; list && i < list->count && count < room; i++, count++) {
			out[count].file = (struct kpi_file *)get_file(list->fp[i]);
			out[count].message = message;
		}
		message++;
	}
	spin_unlock(&sk->sk_receive_queue.lock);
	mutex_unlock(&unix_sk(sk)->iolock);
	return count;
}

size_t kpi_pair_passed_by_user(void)
{
	return READ_ONCE(current_user()->unix_inflight);
}

int kpi_pair_send(struct kpi_file *f, const u8 *data, size_t len, const u32 *fds, size_t count)
{
	struct msghdr msg = { .msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL };
	struct cmsghdr *header __free(kfree) = NULL;
	struct kvec vec = { (u8 *)data, len };
	struct sock *sk = holon_unix_sock(f);
	int rc;

	if (!sk || count > SCM_MAX_FD)
		return -EINVAL;
	if (count) {
		msg.msg_controllen = CMSG_LEN(count * sizeof(*fds));
		msg.msg_control = header = kmalloc(msg.msg_controllen, GFP_KERNEL);
		if (!header)
			return -ENOMEM;
		*header = (struct cmsghdr){ msg.msg_controllen, SOL_SOCKET, SCM_RIGHTS };
		memcpy(CMSG_DATA(header), fds, count * sizeof(*fds));
	}
	/* kpi_pair_apply() sets the real size. */
	WRITE_ONCE(sk->sk_sndbuf, INT_MAX / 2);
	rc = kernel_sendmsg(sk->sk_socket, &msg, &vec, 1, len);
	return rc == len ? 0 : rc < 0 ? rc : -ENOBUFS;
}
