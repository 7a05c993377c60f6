// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Recreates a TCP or UDP socket of a job with its own address, behind the closed gate. TCP_REPAIR
 * yields only established connections, from which the closing states are then reached.
 */
#include <linux/cred.h>
#include <linux/netlink.h>
#include <net/ipv6.h>

#include "address.h"

#define INET_STATES_KNOWN \
	(TCPF_ESTABLISHED | TCPF_SYN_SENT | TCPF_FIN_WAIT1 | TCPF_FIN_WAIT2 | TCPF_CLOSE | \
	 TCPF_CLOSE_WAIT | TCPF_LAST_ACK | TCPF_LISTEN | TCPF_CLOSING)
#define INET_LOCKS_KNOWN (SOCK_BUF_LOCK_MASK | SOCK_BINDADDR_LOCK | SOCK_BINDPORT_LOCK)

int holon_inet_name(const struct kpi_inet *it, bool of_peer, union holon_inet_name *out)
{
	const __be16 port = (__force __be16)(of_peer ? it->peer_port : it->local_port);
	const u8 *address = of_peer ? it->peer : it->local;

	if (it->family == AF_INET) {
		out->four = (struct sockaddr_in){ .sin_family = AF_INET, .sin_port = port };
		memcpy(&out->four.sin_addr, address, sizeof(out->four.sin_addr));
		return sizeof(out->four);
	}
	out->six = (struct sockaddr_in6){ .sin6_family = AF_INET6, .sin6_port = port };
	memcpy(&out->six.sin6_addr, address, sizeof(out->six.sin6_addr));
	return sizeof(out->six);
}

/* Such a connection has ended, and a new one may have the same addresses and ports by now. */
static bool inet_has_released_port(const struct kpi_inet *it)
{
	return it->protocol == IPPROTO_TCP && it->state == TCP_CLOSE && it->peer_port &&
	       !(it->locks & SOCK_BINDPORT_LOCK);
}

static int inet_restore_bind(struct socket *sock, const struct kpi_inet *it)
{
	const bool is_six_only = sock->sk->sk_ipv6only;
	union holon_inet_name name;
	const int len = holon_inet_name(it, false, &name);
	int rc;

	if (!it->local_port && !(it->locks & SOCK_BINDADDR_LOCK))
		return 0;
	if (inet_has_released_port(it))
		name.four.sin_port = 0;
	rc = kernel_bind(sock, (void *)&name, len);
	/* Binding to an IPv6 address sets it, and accepting a connection there does not. */
	sock->sk->sk_ipv6only = is_six_only;
	return rc;
}

static int inet_restore_connect(struct socket *sock, const struct kpi_inet *it)
{
	union holon_inet_name name;

	return kernel_connect(sock, (void *)&name, holon_inet_name(it, true, &name), O_NONBLOCK);
}

static int inet_set(struct socket *sock, int level, int name, const void *value, int len)
{
	return do_sock_setsockopt(sock, false, level, name, KERNEL_SOCKPTR((void *)value), len);
}

int holon_tcp_set(struct socket *sock, int name, u32 value)
{
	return inet_set(sock, SOL_TCP, name, &value, sizeof(value));
}

static int inet_restore_window_clamp(struct socket *sock, const struct kpi_inet *it)
{
	if (!it->has_window_clamp || !it->limit)
		return 0;
	return holon_tcp_set(sock, TCP_WINDOW_CLAMP, it->limit);
}

/* An accepted socket has these options from its listener, and cannot change them. */
static bool inet_has_inherited(const struct sock *sk, const struct holon_inet_option *it)
{
	return sk->sk_state == TCP_ESTABLISHED &&
	       ((it->level == SOL_IPV6 && it->name == IPV6_V6ONLY) ||
		(it->level == SOL_TCP && it->name == TCP_FASTOPEN_NO_COOKIE));
}

int holon_inet_set_options(struct socket *sock, struct kpi_bytes list)
{
	struct holon_inet_option head;
	int rc = 0;

	while (!rc && list.len) {
		if (list.len < sizeof(head))
			return -EINVAL;
		memcpy(&head, list.at, sizeof(head));
		if (head.len > list.len - sizeof(head) ||
		    !holon_inet_option_moves(head.level, head.name))
			return -EINVAL;
		if (!inet_has_inherited(sock->sk, &head))
			rc = inet_set(sock, head.level, head.name, list.at + sizeof(head),
				      head.len);
		list.at += sizeof(head) + head.len;
		list.len -= sizeof(head) + head.len;
	}
	return rc;
}

int holon_inet_queue(struct socket *sock, u8 *data, u32 len)
{
	while (len) {
		struct msghdr msg = { .msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL };
		struct kvec vec = { data, len };
		const int done = kernel_sendmsg(sock, &msg, &vec, 1, len);

		if (done <= 0)
			return done == -EAGAIN || !done ? -ENOMEM : done;
		data += done;
		len -= done;
	}
	return 0;
}

static int inet_repair_options(struct socket *sock, const struct kpi_inet *it)
{
	struct tcp_repair_opt options[4] = { { TCPOPT_MSS, max(it->mss_clamp, TCP_MIN_MSS) } };
	size_t count = 1;

	if (it->has_scale)
		options[count++] = (struct tcp_repair_opt){
			TCPOPT_WINDOW, it->send_scale | it->receive_scale << 16 };
	if (it->has_sack)
		options[count++].opt_code = TCPOPT_SACK_PERM;
	if (it->has_timestamps)
		options[count++].opt_code = TCPOPT_TIMESTAMP;
	return inet_set(sock, SOL_TCP, TCP_REPAIR_OPTIONS, options, count * sizeof(*options)) ?:
	       holon_tcp_set(sock, TCP_TIMESTAMP, it->timestamp);
}

/* Sets state that TCP_REPAIR has no option for. Without an RTT, a loss would cost a second. */
void holon_inet_repair_rest(struct sock *sk, const struct kpi_inet *it)
{
	struct tcp_sock *tp = tcp_sk(sk);

	lock_sock(sk);
	if (!it->has_scale)
		tp->rx_opt.rcv_wscale = 0;
	tp->ecn_flags = it->ecn_flags & HOLON_INET_ECN_FLAGS;
	tp->tcp_header_len = sizeof(struct tcphdr) +
			     (it->has_timestamps ? TCPOLEN_TSTAMP_ALIGNED : 0);
	/* The connect has derived both from defaults. A stale prediction takes options for data. */
	tp->pred_flags = 0;
	inet_csk(sk)->icsk_pmtu_cookie = 0;
	tp->srtt_us = min_t(u32, it->srtt_us, TCP_RTO_MAX_SEC * USEC_PER_SEC);
	tp->rttvar_us = tp->mdev_max_us = min_t(u32, it->rttvar_us, TCP_RTO_MAX_SEC * USEC_PER_SEC);
	inet_csk(sk)->icsk_rto = clamp_t(unsigned long, usecs_to_jiffies(it->rto_us), TCP_RTO_MIN,
					 TCP_RTO_MAX);
	if (it->has_fin) {
		/* Both states count as established, so no statistic changes. */
		smp_store_release(&sk->sk_state, TCP_CLOSE_WAIT);
		WRITE_ONCE(tp->rcv_nxt, tp->rcv_nxt + 1);
		WRITE_ONCE(sk->sk_shutdown, RCV_SHUTDOWN);
		sock_set_flag(sk, SOCK_DONE);
	}
	release_sock(sk);
}

static int inet_repair_window(struct socket *sock, const struct kpi_inet *it)
{
	const struct tcp_repair_window window = {
		.snd_wl1 = it->send_wl1,
		.snd_wnd = it->send_window,
		.max_window = it->max_window,
		.rcv_wnd = it->receive_window,
		.rcv_wup = it->receive_wup,
	};

	return it->state == TCP_CLOSE ?
	       0 : inet_set(sock, SOL_TCP, TCP_REPAIR_WINDOW, &window, sizeof(window));
}

/* Data that is queued in repair mode counts as sent. So does a FIN, if no unsent data is left. */
static int inet_repair_sending(struct socket *sock, const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;
	const bool sends_fin = (1 << it->state) & (TCPF_FIN_WAIT1 | TCPF_CLOSING | TCPF_LAST_ACK);
	const u32 rest = parts->unsent.len - it->in_flight;
	struct msghdr nothing = { .msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL };

	/* Sending nothing makes the socket compute its segment size. */
	return holon_tcp_set(sock, TCP_REPAIR_QUEUE, TCP_SEND_QUEUE) ?:
	       kernel_sendmsg(sock, &nothing, NULL, 0, 0) ?:
	       holon_inet_queue(sock, parts->unsent.at, it->in_flight) ?:
	       (sends_fin && !rest ? kernel_sock_shutdown(sock, SHUT_WR) : 0) ?:
	       holon_tcp_set(sock, TCP_REPAIR, TCP_REPAIR_OFF_NO_WP) ?:
	       holon_inet_queue(sock, parts->unsent.at + it->in_flight, rest) ?:
	       (sends_fin && rest ? kernel_sock_shutdown(sock, SHUT_WR) : 0);
}

static int inet_restore_connection(struct socket *sock, const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;
	struct sock *sk = sock->sk;
	int rc = holon_tcp_set(sock, TCP_REPAIR, TCP_REPAIR_ON) ?:
		 holon_tcp_set(sock, TCP_REPAIR_QUEUE, TCP_SEND_QUEUE) ?:
		 holon_tcp_set(sock, TCP_QUEUE_SEQ, it->send_seq) ?:
		 holon_tcp_set(sock, TCP_REPAIR_QUEUE, TCP_RECV_QUEUE) ?:
		 holon_tcp_set(sock, TCP_QUEUE_SEQ, it->receive_seq) ?:
		 inet_restore_bind(sock, it) ?: inet_restore_connect(sock, it) ?:
		 inet_repair_options(sock, it);

	if (rc)
		return rc;
	/* inet_restore_rest() sets the real sizes, which the queues may exceed. */
	WRITE_ONCE(sk->sk_sndbuf, INT_MAX / 2);
	WRITE_ONCE(sk->sk_rcvbuf, INT_MAX / 2);
	rc = holon_inet_queue(sock, parts->unread.at, parts->unread.len);
	if (rc)
		return rc;
	holon_inet_repair_rest(sk, it);
	/* TCP_NOTSENT_LOWAT would keep the queue from being filled. */
	const u32 low_water = xchg(&tcp_sk(sk)->notsent_lowat, UINT_MAX);

	rc = inet_repair_window(sock, it) ?: inet_restore_window_clamp(sock, it) ?:
	     inet_repair_sending(sock, parts);
	WRITE_ONCE(tcp_sk(sk)->notsent_lowat, low_water);
	if (!rc && it->state == TCP_CLOSE) {
		tcp_abort(sk, 0);
		inet_sk(sk)->inet_sport = (__force __be16)it->local_port;
	}
	if (!rc && it->state == TCP_FIN_WAIT2 && !it->has_fin) {
		lock_sock(sk);
		TCP_DEC_STATS(sock_net(sk), TCP_MIB_CURRESTAB);
		smp_store_release(&sk->sk_state, TCP_FIN_WAIT2);
		release_sock(sk);
	}
	return rc;
}

/* The SYN is sent again with its sequence number, so the peer takes it for a retransmission. */
static int inet_restore_handshake(struct socket *sock, const struct kpi_inet *it)
{
	int rc = inet_restore_window_clamp(sock, it) ?: inet_restore_bind(sock, it);

	WRITE_ONCE(tcp_sk(sock->sk)->write_seq, it->send_seq);
	rc = rc ?: inet_restore_connect(sock, it);
	return rc == -EINPROGRESS ? 0 : rc;
}

static int inet_restore_tcp(struct socket *sock, const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;
	int rc = it->user_mss ? holon_tcp_set(sock, TCP_MAXSEG, it->user_mss) : 0;

	/* The sockets come in any order, and all had their ports at once before. */
	sock->sk->sk_reuse = SK_FORCE_REUSE;
	if (rc)
		return rc;
	if (it->state == TCP_LISTEN)
		return inet_restore_bind(sock, it) ?: kernel_listen(sock, it->limit & INT_MAX);
	if (it->state == TCP_SYN_SENT)
		return inet_restore_handshake(sock, it);
	return it->peer_port ? inet_restore_connection(sock, parts) : inet_restore_bind(sock, it);
}

static int inet_restore_udp(struct socket *sock, const struct kpi_inet *it)
{
	sock->sk->sk_reuse = SK_CAN_REUSE;
	return inet_restore_bind(sock, it) ?: (it->peer_port ? inet_restore_connect(sock, it) : 0);
}

static void inet_restore_rest(struct socket *sock, const struct kpi_inet *it)
{
	struct sock *sk = sock->sk;

	lock_sock(sk);
	sk->sk_reuse = it->reuse ? SK_CAN_REUSE : SK_NO_REUSE;
	sk->sk_userlocks = (sk->sk_userlocks & ~INET_LOCKS_KNOWN) | (it->locks & INET_LOCKS_KNOWN);
	WRITE_ONCE(sk->sk_sndbuf, clamp_t(u32, it->send_buffer, SOCK_MIN_SNDBUF, INT_MAX));
	WRITE_ONCE(sk->sk_rcvbuf, clamp_t(u32, it->receive_buffer, SOCK_MIN_RCVBUF, INT_MAX));
	WRITE_ONCE(sk->sk_shutdown, it->shutdown & SHUTDOWN_MASK);
	WRITE_ONCE(sk->sk_err, it->error);
	sock->state = it->socket_state;
	release_sock(sk);
}

/* This comes last, because the connections of a listener inherit its settings. */
static int inet_restore_backlog(struct sock *sk, struct kpi_bytes list)
{
	if (sk_is_udp(sk))
		return holon_datagrams_restore(sk, list);
	return sk->sk_state == TCP_LISTEN ? holon_listener_restore(sk, list) : 0;
}

/* The next call returns the pending error, so an internal one such as EIOCBQUEUED is a BUG(). */
bool kpi_inet_is_valid(const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;

	if (it->family == AF_NETLINK)
		return it->protocol == NETLINK_ROUTE && it->error < ERESTARTSYS;
	return (it->family == AF_INET || it->family == AF_INET6) &&
	       (it->protocol == IPPROTO_TCP || it->protocol == IPPROTO_UDP) &&
	       it->state < TCP_MAX_STATES && ((1 << it->state) & INET_STATES_KNOWN) &&
	       it->socket_state >= SS_UNCONNECTED && it->socket_state <= SS_DISCONNECTING &&
	       it->error < ERESTARTSYS && it->in_flight <= parts->unsent.len &&
	       it->mss_clamp <= U16_MAX && it->send_scale <= TCP_MAX_WSCALE &&
	       it->receive_scale <= TCP_MAX_WSCALE;
}

/* The socket may have been made by root, and TCP_REPAIR needs a capability in any case. */
struct cred *holon_inet_owner_creds(const struct kpi_inet *it)
{
	struct cred *cred = prepare_creds();

	if (cred && !it->is_confined) {
		cred->fsuid = KUIDT_INIT(it->user);
		cred->fsgid = KGIDT_INIT(it->group);
		cap_raise(cred->cap_effective, CAP_NET_ADMIN);
		cap_raise(cred->cap_effective, CAP_NET_RAW);
		cap_raise(cred->cap_effective, CAP_NET_BIND_SERVICE);
	}
	return cred;
}

int kpi_inet_restore(const struct kpi_address *address, const struct kpi_inet_parts *parts,
		     struct kpi_file **out)
{
	const struct kpi_inet *it = &parts->state;
	const bool is_tcp = it->protocol == IPPROTO_TCP;
	struct socket *sock = NULL;
	const struct cred *own;
	struct cred *cred;
	struct file *file;
	int rc;

	/* Through an open gate, a half-restored connection would disturb the real one. */
	if (!kpi_inet_is_valid(parts) || kpi_address_gate(address) != KPI_GATE_CLOSED ||
	    it->family == AF_NETLINK || (it->is_confined && parts->unread.len))
		return -EINVAL;
	cred = holon_inet_owner_creds(it);
	if (!cred)
		return -ENOMEM;
	own = override_creds(cred);
	rc = __sock_create(holon_address_net(address), it->family,
			   is_tcp ? SOCK_STREAM : SOCK_DGRAM, it->protocol, &sock, false) ?:
	     holon_inet_set_options(sock, parts->options) ?:
	     (is_tcp ? inet_restore_tcp(sock, parts) : inet_restore_udp(sock, it));
	put_cred(revert_creds(own));
	if (!rc) {
		inet_restore_rest(sock, it);
		rc = inet_restore_backlog(sock->sk, parts->unread);
	}
	if (rc) {
		if (sock) {
			/* SO_LINGER would wait for a peer that cannot answer. */
			sock_no_linger(sock->sk);
			sock_release(sock);
		}
		return rc;
	}
	file = sock_alloc_file(sock, 0, NULL);
	*out = (struct kpi_file *)file;
	return PTR_ERR_OR_ZERO(file);
}
