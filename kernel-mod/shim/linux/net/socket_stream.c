// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Access to a TCP connection that is leased to another node. No program here has it open. */
#include <linux/file.h>
#include <linux/sched/mm.h>
#include <net/addrconf.h>
#include <net/proto_memory.h>
#include <net/tcp.h>
#include <uapi/linux/sched/types.h>

#include "socket.h"

/* How often a send may make no progress before the connection is given up. */
#define STREAM_STALLS_MAX 4

struct kpi_stream {
	struct socket *sock;
	u64 id;
	struct kpi_waitq *reader;
	wait_queue_entry_t entry;
	struct list_head changed;
};

static LIST_HEAD(streams_changed);
static DEFINE_SPINLOCK(streams_changed_lock);

/* Whether reads and writes do nothing but transfer bytes, and a write would not wait. */
static bool stream_is_plain(struct socket *sock)
{
	struct sock *sk = sock->sk;
	const struct tcp_sock *tp = tcp_sk(sk);

	if (sk->sk_state != TCP_ESTABLISHED || sk->sk_shutdown || sk->sk_err || tp->urg_data ||
	    !skb_queue_empty_lockless(&sk->sk_error_queue))
		return false;
	if (inet_csk_has_ulp(sk) || sk->sk_user_data || tp->repair || tp->recvmsg_inq ||
	    sock_flag(sk, SOCK_RCVTSTAMP) || sk->sk_tsflags || sk->sk_rcvlowat > 1 ||
	    sk->sk_peek_off >= 0 || sock_rcvtimeo(sk, false) != MAX_SCHEDULE_TIMEOUT ||
	    (sock->file->f_flags & FASYNC))
		return false;
	return sk_stream_is_writeable(sk) && !sk_under_memory_pressure(sk);
}

static bool stream_leaves_node(struct sock *sk)
{
	const struct dst_entry *route;

	guard(rcu)();
	route = __sk_dst_get(sk);
	return route && !(dst_dev_rcu(route)->flags & IFF_LOOPBACK);
}

bool kpi_stream_is_suitable(struct kpi_file *f)
{
	struct socket *sock = holon_real_socket((struct file *)f);

	return sock && sk_is_tcp(sock->sk) && stream_leaves_node(sock->sk) &&
	       data_race(stream_is_plain(sock));
}

u32 kpi_stream_hash(struct kpi_file *f)
{
	struct socket *sock = holon_real_socket((struct file *)f);

	return sock ? READ_ONCE(sock->sk->sk_hash) : 0;
}

static bool stream_peer_is_in(const struct sock *sk, struct net *net)
{
	if (sk->sk_family == AF_INET6 && !ipv6_addr_v4mapped(&sk->sk_v6_daddr))
		return ipv6_chk_addr(net, &sk->sk_v6_daddr, NULL, false);
	return inet_addr_type(net, sk->sk_daddr) == RTN_LOCAL;
}

bool kpi_stream_peer_is_local(struct kpi_file *f)
{
	struct socket *sock = holon_real_socket((struct file *)f);
	struct net *net;

	if (!sock || !sk_is_tcp(sock->sk))
		return true;
	guard(rwsem_read)(&net_rwsem);
	for_each_net(net) {
		if (stream_peer_is_in(sock->sk, net))
			return true;
		cond_resched();
	}
	return false;
}

u64 kpi_stream_file_refs(struct kpi_file *f)
{
	return file_count((struct file *)f);
}

void kpi_stream_mark(struct kpi_stream *stream)
{
	bool is_first;

	scoped_guard(spinlock_irqsave, &streams_changed_lock) {
		is_first = list_empty(&streams_changed);
		if (list_empty(&stream->changed))
			list_add_tail(&stream->changed, &streams_changed);
	}
	if (is_first)
		kpi_waitq_wake_all(stream->reader);
}

bool kpi_stream_any_marked(void)
{
	return !list_empty(&streams_changed);
}

u64 kpi_stream_next_marked(void)
{
	struct kpi_stream *stream;

	guard(spinlock_irqsave)(&streams_changed_lock);
	stream = list_first_entry_or_null(&streams_changed, struct kpi_stream, changed);
	if (!stream)
		return 0;
	list_del_init(&stream->changed);
	return stream->id;
}

static int stream_woken(wait_queue_entry_t *entry, unsigned int mode, int sync, void *key)
{
	kpi_stream_mark(container_of(entry, struct kpi_stream, entry));
	return 0;
}

struct kpi_stream *kpi_stream_new(struct kpi_file *f, u64 id, struct kpi_waitq *reader)
{
	struct kpi_stream *stream;

	stream = kpi_stream_is_suitable(f) ? kzalloc(sizeof(*stream), GFP_KERNEL) : NULL;
	if (!stream)
		return NULL;
	stream->sock = sock_from_file(get_file((struct file *)f));
	stream->id = id;
	stream->reader = reader;
	INIT_LIST_HEAD(&stream->changed);
	init_waitqueue_func_entry(&stream->entry, stream_woken);
	add_wait_queue(&stream->sock->wq.wait, &stream->entry);
	return stream;
}

void kpi_stream_free(struct kpi_stream *stream)
{
	remove_wait_queue(&stream->sock->wq.wait, &stream->entry);
	scoped_guard(spinlock_irqsave, &streams_changed_lock)
		list_del(&stream->changed);
	fput(stream->sock->file);
	kfree(stream);
}

bool kpi_stream_queues(struct kpi_stream *stream, u32 *unread, u32 *room)
{
	struct sock *sk = stream->sock->sk;
	const struct tcp_sock *tp = tcp_sk(sk);
	const bool is_slow = lock_sock_fast(sk);
	const bool is_plain = stream_is_plain(stream->sock);

	*unread = tp->rcv_nxt - tp->copied_seq;
	*room = min_t(u32, max(sk_stream_wspace(sk), 0), tcp_notsent_lowat(tp));
	unlock_sock_fast(sk, is_slow);
	return is_plain;
}

/* MSG_PEEK could take an error off the socket, and has no offset of its own. */
bool kpi_stream_peek(struct kpi_stream *stream, u32 offset, u8 *out, u32 len)
{
	struct sock *sk = stream->sock->sk;
	const bool is_slow = lock_sock_fast(sk);
	u32 seq = tcp_sk(sk)->copied_seq + offset;
	struct sk_buff *skb;

	skb_queue_walk(&sk->sk_receive_queue, skb) {
		const u32 start = seq - TCP_SKB_CB(skb)->seq;
		const u32 part = min(len, skb->len - start);

		if (start >= skb->len)
			continue;
		if (!part || skb_copy_bits(skb, start, out, part))
			break;
		seq += part;
		out += part;
		len -= part;
	}
	unlock_sock_fast(sk, is_slow);
	return !len;
}

void kpi_stream_abort(struct kpi_stream *stream)
{
	tcp_abort(stream->sock->sk, ECONNABORTED);
}

/* With MSG_TRUNC, TCP discards the data. It reports an error only to a call that finds none. */
void kpi_stream_consume(struct kpi_stream *stream, u32 len)
{
	struct socket *sock = stream->sock;
	struct msghdr msg = {};

	iov_iter_kvec(&msg.msg_iter, ITER_DEST, NULL, 0, 0);
	if (READ_ONCE(sock->ops)->recvmsg(sock, &msg, len, MSG_TRUNC | MSG_DONTWAIT) != len)
		kpi_stream_abort(stream);
}

/*
 * The buffer can have shrunk since the credit was given, but the program's send has succeeded. TCP
 * never refuses memory to a socket that is over its limit, so the charge is made with a limit of 0.
 */
static int stream_send_over_limit(struct sock *sk, struct msghdr *msg)
{
	const u32 low_water = tcp_sk(sk)->notsent_lowat;
	const int limit = sk->sk_sndbuf;
	int rc;

	WRITE_ONCE(sk->sk_sndbuf, 0);
	__sk_mem_schedule(sk, msg_data_left(msg) + SOCK_MIN_SNDBUF, SK_MEM_SEND);
	WRITE_ONCE(sk->sk_sndbuf, INT_MAX);
	WRITE_ONCE(tcp_sk(sk)->notsent_lowat, U32_MAX);
	rc = tcp_sendmsg_locked(sk, msg, msg_data_left(msg));
	WRITE_ONCE(tcp_sk(sk)->notsent_lowat, low_water);
	WRITE_ONCE(sk->sk_sndbuf, limit);
	return rc;
}

void kpi_stream_send(struct kpi_stream *stream, const u8 *data, u32 len)
{
	/* Writeback and swap may need the calling thread. */
	const unsigned int scope = memalloc_noio_save();
	struct msghdr msg = { .msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL };
	struct kvec vec = { (void *)data, len };
	struct sock *sk = stream->sock->sk;
	int stalls = 0, rc;
	bool has_gap;

	iov_iter_kvec(&msg.msg_iter, ITER_SOURCE, &vec, 1, len);
	lock_sock(sk);
	/* A reset discards what is queued anyway, and its error is for the program's next call. */
	while (msg_data_left(&msg) && sk->sk_state != TCP_CLOSE && stalls < STREAM_STALLS_MAX) {
		const int error = sock_error(sk);

		rc = stalls ? stream_send_over_limit(sk, &msg) :
			      tcp_sendmsg_locked(sk, &msg, msg_data_left(&msg));
		if (error)
			cmpxchg(&sk->sk_err, 0, -error);
		stalls += rc <= 0;
	}
	has_gap = msg_data_left(&msg) && sk->sk_state != TCP_CLOSE;
	release_sock(sk);
	if (has_gap)
		kpi_stream_abort(stream);
	if (stalls)
		kpi_stream_mark(stream);
	memalloc_noio_restore(scope);
}

void kpi_stream_stop_preempting(void)
{
	const struct sched_attr attr = { .sched_policy = SCHED_BATCH };

	sched_setattr_nocheck(current, &attr);
}
