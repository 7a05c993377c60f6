// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Recreates a job's TCP and UDP sockets in the node's network.
 *
 * That network has no gate, and other users have their sockets in it. Each port is therefore taken
 * by a bind or connect that the kernel checks as it would for the job's user, and each connection
 * is made by a real handshake. Repair mode only refills receive queues. No program can use it
 * meanwhile, because it ends before the socket is unlocked.
 *
 * TCP sockets have SO_REUSEADDR until kpi_inet_finish(), so that those of the job can share a port
 * in any order, as the accepted ones did with their listener.
 */
#include <linux/cred.h>
#include <linux/netlink.h>
#include <net/ipv6.h>

#include "address.h"

/* A handshake on the loopback is normally complete when connect() returns. */
#define NODE_HANDSHAKE_TIME (5 * HZ)

static bool node_is_time_wait(const struct sock *sk)
{
	return READ_ONCE(sk->sk_state) == TCP_TIME_WAIT;
}

static bool node_has_loopback_peer(const struct sock *sk)
{
	if (sk->sk_family == AF_INET6 && !ipv6_addr_v4mapped(&sk->sk_v6_daddr))
		return ipv6_addr_loopback(&sk->sk_v6_daddr) ||
		       ipv6_addr_equal(&sk->sk_v6_daddr, &sk->sk_v6_rcv_saddr);
	return ipv4_is_loopback(sk->sk_daddr) || sk->sk_daddr == sk->sk_rcv_saddr;
}

int kpi_inet_end_time_wait(const u8 *ports, bool is_trusted)
{
	struct net *net = current->nsproxy->net_ns;
	struct holon_socks waiting = {};

	if (holon_tcp_list(net, node_is_time_wait, &waiting))
		return -ENOMEM;
	for (u32 i = 0; i < waiting.len; i++) {
		struct sock *sk = waiting.all[i];
		/* The loopback delays no segment, so there the state protects nothing. */
		const bool is_harmless = node_has_loopback_peer(sk) &&
					 !inet_port_requires_bind_service(net, sk->sk_num);

		if ((ports[sk->sk_num / 8] & BIT(sk->sk_num % 8)) && (is_trusted || is_harmless))
			tcp_abort(sk, 0);
	}
	holon_socks_put(&waiting);
	return 0;
}

/* Overrides the credentials until put_cred(revert_creds()). Returns NULL on failure. */
static const struct cred *node_become_owner(const struct kpi_inet *it)
{
	const struct cred *cred = holon_inet_owner_creds(it);

	return cred ? override_creds(cred) : NULL;
}

static void node_set_buffers(struct sock *sk, const struct kpi_inet *it)
{
	lock_sock(sk);
	sk->sk_userlocks = (sk->sk_userlocks & ~SOCK_BUF_LOCK_MASK) |
			   (it->locks & SOCK_BUF_LOCK_MASK);
	WRITE_ONCE(sk->sk_sndbuf, clamp_t(u32, it->send_buffer, SOCK_MIN_SNDBUF, INT_MAX));
	WRITE_ONCE(sk->sk_rcvbuf, clamp_t(u32, it->receive_buffer, SOCK_MIN_RCVBUF, INT_MAX));
	release_sock(sk);
}

/* The buffers are set at once, because a handshake derives the window from them. */
static struct socket *node_new(const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;
	const bool is_tcp = it->protocol == IPPROTO_TCP;
	const bool is_raw = it->family == AF_NETLINK && it->limit == SOCK_RAW;
	const int type = is_tcp ? SOCK_STREAM : is_raw ? SOCK_RAW : SOCK_DGRAM;
	struct socket *sock;
	int rc = sock_create(it->family, type, it->protocol, &sock);

	if (rc)
		return ERR_PTR(rc);
	rc = holon_inet_set_options(sock, parts->options) ?:
	     (is_tcp && it->user_mss ? holon_tcp_set(sock, TCP_MAXSEG, it->user_mss) : 0);
	if (rc) {
		sock_release(sock);
		return ERR_PTR(rc);
	}
	node_set_buffers(sock->sk, it);
	sock->sk->sk_reuse = it->reuse || (is_tcp && it->state != TCP_CLOSE);
	return sock;
}

/* Releases the socket if that fails. */
static int node_wrap(struct socket *sock, struct kpi_file **out)
{
	struct file *file = sock_alloc_file(sock, 0, NULL);

	*out = IS_ERR(file) ? NULL : (struct kpi_file *)file;
	return PTR_ERR_OR_ZERO(file);
}

enum node_port { NODE_PORT_SAVED, NODE_PORT_ANY, NODE_PORT_NONE };

static int node_bind(struct socket *sock, const struct kpi_inet *it, enum node_port port)
{
	struct sock *sk = sock->sk;
	const bool had_flag = inet_test_bit(BIND_ADDRESS_NO_PORT, sk);
	const bool is_six_only = sk->sk_ipv6only;
	union holon_inet_name name;
	const int len = holon_inet_name(it, false, &name);
	int rc;

	if (port != NODE_PORT_SAVED)
		name.four.sin_port = 0;
	inet_assign_bit(BIND_ADDRESS_NO_PORT, sk, port != NODE_PORT_ANY);
	rc = kernel_bind(sock, (void *)&name, len);
	inet_assign_bit(BIND_ADDRESS_NO_PORT, sk, had_flag);
	/* Binding to an IPv6 address sets it, and connecting from there does not. */
	sk->sk_ipv6only = is_six_only;
	return rc;
}

static int node_connect(struct socket *sock, const struct kpi_inet *it, __be16 port)
{
	union holon_inet_name name;
	const int len = holon_inet_name(it, true, &name);

	name.four.sin_port = port;
	return kernel_connect(sock, (void *)&name, len, O_NONBLOCK);
}

/*
 * Puts data into an empty receive queue, as if it had preceded the next byte that the peer sends.
 * The caller has locked the socket, which is established.
 */
static int node_prepend(struct sock *sk, struct kpi_bytes data)
{
	struct msghdr msg = { .msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL };
	struct kvec vec = { data.at, data.len };
	struct tcp_sock *tp = tcp_sk(sk);
	const int limit = sk->sk_rcvbuf;
	int done = 1;

	iov_iter_kvec(&msg.msg_iter, ITER_SOURCE, &vec, 1, data.len);
	WRITE_ONCE(tp->rcv_nxt, tp->rcv_nxt - data.len);
	WRITE_ONCE(tp->copied_seq, tp->rcv_nxt);
	tp->rcvq_space.seq = tp->rcv_nxt;
	WRITE_ONCE(sk->sk_rcvbuf, INT_MAX / 2);
	tp->repair = true;
	tp->repair_queue = TCP_RECV_QUEUE;
	while (done > 0 && msg_data_left(&msg))
		done = tcp_sendmsg_locked(sk, &msg, msg_data_left(&msg));
	tp->repair = false;
	tp->repair_queue = TCP_NO_QUEUE;
	WRITE_ONCE(sk->sk_rcvbuf, limit);
	return done > 0 ? 0 : -ENOMEM;
}

/* With SS_UNCONNECTED, the program could connect it again without emptying its queues. */
static void node_set_connected(struct socket *sock, const struct kpi_inet *it)
{
	sock->state = it->socket_state == SS_CONNECTING ? SS_CONNECTING : SS_CONNECTED;
}

/* A connection that has ended has no port and no peer, but reports its port and can be read. */
static int node_restore_ended(struct socket *sock, const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;
	struct sock *sk = sock->sk;
	int rc;

	/* If this node lacks the address, the socket reports the wildcard. */
	node_bind(sock, it, NODE_PORT_NONE);
	lock_sock(sk);
	/* The socket is in no table, so nothing else sees this state. */
	WRITE_ONCE(sk->sk_state, TCP_ESTABLISHED);
	rc = node_prepend(sk, parts->unread);
	WRITE_ONCE(sk->sk_state, TCP_CLOSE);
	WRITE_ONCE(sk->sk_shutdown, SHUTDOWN_MASK);
	if (it->has_fin)
		sock_set_flag(sk, SOCK_DONE);
	inet_sk(sk)->inet_sport = (__force __be16)it->local_port;
	inet_sk(sk)->inet_dport = (__force __be16)it->peer_port;
	node_set_connected(sock, it);
	release_sock(sk);
	return rc;
}

/* The datagrams come first, because those of others can arrive once the socket has its port. */
static int node_restore_udp(struct socket *sock, const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;
	const int rc = holon_datagrams_restore(sock->sk, parts->unread) ?:
		       node_bind(sock, it, NODE_PORT_SAVED);

	/* This node may have no route to a peer outside the job. */
	if (!rc && it->peer_port && node_connect(sock, it, (__force __be16)it->peer_port))
		WRITE_ONCE(sock->sk->sk_err, ENETUNREACH);
	return rc;
}

static int node_restore_tcp(struct socket *sock, const struct kpi_inet_parts *parts)
{
	const int backlog_max = READ_ONCE(sock_net(sock->sk)->core.sysctl_somaxconn);
	const struct kpi_inet *it = &parts->state;
	int rc;

	if (it->state == TCP_CLOSE && it->peer_port)
		return node_restore_ended(sock, parts);
	rc = node_bind(sock, it, NODE_PORT_SAVED);
	if (rc || it->state != TCP_LISTEN)
		return rc;
	/* Its clients are about to connect again, including those that were waiting for room. */
	return kernel_listen(sock, 2 * clamp(backlog_max, SOMAXCONN, INT_MAX / 2)) ?:
	       xchg(&inet_csk(sock->sk)->icsk_accept_queue.rskq_defer_accept, 0);
}

/* Listeners need SO_REUSEPORT. For UDP, that would change which socket gets a datagram. */
static void node_share_port(struct sock *sk, struct kpi_inet_later *later)
{
	lock_sock(sk);
	sk->sk_reuse = SK_CAN_REUSE;
	if (sk_is_tcp(sk) && !sk->sk_reuseport)
		sk->sk_reuseport = later->clears_reuseport = true;
	release_sock(sk);
}

void kpi_inet_share_port(struct kpi_file *f, struct kpi_inet_later *later)
{
	node_share_port(holon_real_socket((struct file *)f)->sk, later);
}

int kpi_inet_create(const struct kpi_inet_parts *parts, bool shares_port,
		    struct kpi_inet_later *later, struct kpi_file **out)
{
	const struct kpi_inet *it = &parts->state;
	const struct cred *own;
	struct socket *sock;
	int rc;

	if (!kpi_inet_is_valid(parts))
		return -EINVAL;
	own = node_become_owner(it);
	if (!own)
		return -ENOMEM;
	sock = node_new(parts);
	if (!IS_ERR(sock) && shares_port)
		node_share_port(sock->sk, later);
	if (IS_ERR(sock))
		rc = PTR_ERR(sock);
	else if (it->family == AF_NETLINK)
		rc = holon_route_socket_restore(sock, it);
	else if (sk_is_tcp(sock->sk))
		rc = node_restore_tcp(sock, parts);
	else
		rc = node_restore_udp(sock, parts);
	put_cred(revert_creds(own));
	later->deferral = max(rc, 0);
	if (rc >= 0)
		return node_wrap(sock, out);
	if (!IS_ERR(sock))
		sock_release(sock);
	return rc;
}

/* A connection that is being restored. Each member is NULL until it exists. */
struct node_connection {
	struct kpi_inet_end *client, *server;
	struct socket *listener, *connected, *accepted;
	struct sock *child; /* a reference to the server's end */
};

/* Nobody uses the port of an end that was closed, so another one will do if it is taken. */
static int node_listen(struct node_connection *it)
{
	const struct kpi_inet *state = &it->server->parts.state;
	struct socket *sock = node_new(&it->server->parts);
	int rc;

	if (IS_ERR(sock))
		return PTR_ERR(sock);
	it->listener = sock;
	sock->sk->sk_reuse = SK_CAN_REUSE;
	sock->sk->sk_reuseport = false;
	rc = node_bind(sock, state, NODE_PORT_SAVED);
	if (rc && it->server->holder == KPI_INET_CLOSED)
		rc = node_bind(sock, state, NODE_PORT_ANY);
	return rc ?: kernel_listen(sock, SOMAXCONN);
}

/* A port that connect() has chosen can be shared with other connections, unlike a bound one. */
static int node_connect_from_shared_port(struct socket *sock, const struct kpi_inet *it, __be16 to)
{
	const u32 port = ntohs((__force __be16)it->local_port);
	struct inet_sock *inet = inet_sk(sock->sk);
	int low, high, rc;
	u32 range;

	inet_get_local_port_range(sock_net(sock->sk), &low, &high);
	if ((it->locks & SOCK_BINDPORT_LOCK) || port < low || port > high)
		return -EADDRNOTAVAIL;
	range = xchg(&inet->local_port_range, port << 16 | port);
	rc = node_connect(sock, it, to);
	WRITE_ONCE(inet->local_port_range, range);
	return rc;
}

static int node_begin_handshake(struct node_connection *it)
{
	const struct kpi_inet *state = &it->client->parts.state;
	const __be16 to = it->listener ? inet_sk(it->listener->sk)->inet_sport :
					 (__force __be16)state->peer_port;
	struct socket *sock = node_new(&it->client->parts);
	int rc;

	if (IS_ERR(sock))
		return PTR_ERR(sock);
	it->connected = sock;
	sock->sk->sk_reuse = SK_CAN_REUSE;
	rc = node_bind(sock, state, NODE_PORT_NONE);
	if (rc)
		return rc;
	rc = node_connect_from_shared_port(sock, state, to);
	if (rc == -EADDRNOTAVAIL && it->client->holder == KPI_INET_CLOSED)
		rc = node_connect(sock, state, to);
	else if (rc == -EADDRNOTAVAIL)
		rc = node_bind(sock, state, NODE_PORT_SAVED) ?: node_connect(sock, state, to);
	/* Another connection has the same addresses and ports. */
	if (rc == -EADDRNOTAVAIL)
		return -EADDRINUSE;
	return rc == -EINPROGRESS ? 0 : rc;
}

static int node_await_handshake(struct node_connection *it)
{
	const unsigned long end = jiffies + NODE_HANDSHAKE_TIME;
	const struct kpi_inet *saved = &it->client->parts.state;
	struct sock *client = it->connected->sk, *child;
	struct kpi_inet names = {
		.family = saved->family,
		.local_port = (__force u16)inet_sk(client)->inet_dport,
		.peer_port = (__force u16)inet_sk(client)->inet_sport,
	};

	memcpy(names.local, saved->peer, sizeof(names.local));
	memcpy(names.peer, saved->local, sizeof(names.peer));
	while (READ_ONCE(client->sk_state) != TCP_CLOSE) {
		child = holon_tcp_find(sock_net(client), &names);
		if (child && child != client && READ_ONCE(child->sk_state) == TCP_ESTABLISHED) {
			it->child = child;
			return 0;
		}
		if (child)
			sock_gen_put(child);
		if (time_after(jiffies, end) || fatal_signal_pending(current))
			return -ETIMEDOUT;
		schedule_timeout_killable(1);
	}
	return -ECONNREFUSED;
}

/* Anybody else who has connected in this moment is turned away. */
static int node_accept(struct node_connection *it)
{
	int rc;

	while (!(rc = kernel_accept(it->listener, &it->accepted, O_NONBLOCK))) {
		if (it->accepted->sk == it->child)
			return holon_inet_set_options(it->accepted, it->server->parts.options);
		sock_no_linger(it->accepted->sk);
		sock_release(it->accepted);
	}
	it->accepted = NULL;
	return rc;
}

/* The image may name any port, so this may be the queue of another user's listener. */
static int node_check_unaccepted(struct node_connection *it)
{
	const bool is_own = uid_eq(sk_uid(it->child), current_fsuid());

	return is_own || !it->server->parts.state.is_confined ? 0 : -EADDRINUSE;
}

static int node_step(struct node_connection *it, const struct kpi_inet_end *owner,
		     int (*step)(struct node_connection *))
{
	const struct cred *own = node_become_owner(&owner->parts.state);
	const int rc = own ? step(it) : -ENOMEM;

	if (own)
		put_cred(revert_creds(own));
	return rc;
}

static int node_establish(struct node_connection *it)
{
	const bool accepts = it->server->holder != KPI_INET_UNACCEPTED;

	return (accepts ? node_step(it, it->server, node_listen) : 0) ?:
	       node_step(it, it->client, node_begin_handshake) ?: node_await_handshake(it) ?:
	       node_step(it, it->server, accepts ? node_accept : node_check_unaccepted);
}

/*
 * Gives `to` its unread data, and takes that out of the window of the handshake. The sender would
 * otherwise overrun the buffer, and then wait for retransmission timeouts.
 */
static int node_fill(struct sock *to, struct kpi_bytes unread, struct sock *from,
		     const struct kpi_inet_parts *sender)
{
	const bool has_only_fin = (sender->state.shutdown & SEND_SHUTDOWN) && !sender->unsent.len;
	struct tcp_sock *tp = tcp_sk(to);
	int rc = -ECONNRESET, window;

	if (!unread.len)
		return 0;
	lock_sock(to);
	if (to->sk_state == TCP_ESTABLISHED && skb_queue_empty(&to->sk_receive_queue))
		rc = node_prepend(to, unread);
	window = min_t(int, tp->rcv_wnd, (to->sk_rcvbuf - atomic_read(&to->sk_rmem_alloc)) / 2);
	if (window < (int)min(tp->rcv_wnd, READ_ONCE(tcp_sk(from)->mss_cache)))
		window = has_only_fin;
	tp->rcv_wnd = window;
	release_sock(to);
	lock_sock(from);
	tcp_sk(from)->snd_wnd = min_t(u32, tcp_sk(from)->snd_wnd, window);
	tcp_sk(from)->pred_flags = 0;
	release_sock(from);
	return rc;
}

static int node_send(struct socket *sock, const struct kpi_inet_parts *parts)
{
	const struct kpi_inet *it = &parts->state;
	struct sock *sk = sock->sk;
	/* Either limit would keep the queue from being filled. */
	const u32 low_water = xchg(&tcp_sk(sk)->notsent_lowat, UINT_MAX);
	int rc;

	WRITE_ONCE(sk->sk_sndbuf, INT_MAX / 2);
	rc = holon_inet_queue(sock, parts->unsent.at, parts->unsent.len);
	WRITE_ONCE(tcp_sk(sk)->notsent_lowat, low_water);
	node_set_buffers(sk, it);
	node_set_connected(sock, it);
	if (!rc && it->has_window_clamp && it->limit)
		rc = holon_tcp_set(sock, TCP_WINDOW_CLAMP, it->limit);
	if (!rc && (it->shutdown & SEND_SHUTDOWN))
		rc = kernel_sock_shutdown(sock, SHUT_WR);
	return rc;
}

static int node_refill(struct node_connection *it)
{
	const struct kpi_inet_parts *client = &it->client->parts, *server = &it->server->parts;
	int rc = node_fill(it->child, server->unread, it->connected->sk, client) ?:
		 node_fill(it->connected->sk, client->unread, it->child, server);

	if (rc || it->accepted)
		return rc ?: node_send(it->connected, client) ?: node_send(it->accepted, server);
	lock_sock(it->child);
	it->child->sk_reuse = !!server->state.reuse;
	release_sock(it->child);
	/* The client had reset the connection before it was accepted. */
	if (server->state.state == TCP_CLOSE)
		return tcp_abort(it->connected->sk, 0);
	return node_send(it->connected, client);
}

/* Hands an end to the caller, or resets it after a failure. */
static int node_deliver(struct socket *sock, struct kpi_inet_end *end, int rc)
{
	if (!sock)
		return rc;
	if (!rc)
		return node_wrap(sock, &end->file);
	sock_no_linger(sock->sk);
	sock_release(sock);
	return rc;
}

int kpi_inet_connect(struct kpi_inet_end *client, struct kpi_inet_end *server)
{
	struct node_connection it = { .client = client, .server = server };
	int rc;

	client->file = server->file = NULL;
	if (!kpi_inet_is_valid(&client->parts) || client->parts.state.protocol != IPPROTO_TCP ||
	    !kpi_inet_is_valid(&server->parts) || server->parts.state.protocol != IPPROTO_TCP)
		return -EINVAL;
	rc = node_establish(&it);
	if (it.listener)
		sock_release(it.listener);
	rc = rc ?: node_refill(&it);
	if (it.child)
		sock_put(it.child);
	return node_deliver(it.accepted, server, node_deliver(it.connected, client, rc));
}

void kpi_inet_finish(struct kpi_file *f, const struct kpi_inet *it,
		     const struct kpi_inet_later *later)
{
	struct sock *sk = holon_real_socket((struct file *)f)->sk;
	const bool is_connection = sk_is_tcp(sk) && inet_sk(sk)->inet_dport;

	lock_sock(sk);
	sk->sk_reuse = !!it->reuse;
	if (later->clears_reuseport)
		sk->sk_reuseport = false;
	if (!(it->locks & SOCK_BINDPORT_LOCK))
		sk->sk_userlocks &= ~SOCK_BINDPORT_LOCK;
	/* If it kept its port without its address, it would get the wildcard unchecked. */
	if (is_connection && !(it->locks & (SOCK_BINDPORT_LOCK | SOCK_BINDADDR_LOCK)))
		sk->sk_userlocks &= ~SOCK_BINDADDR_LOCK;
	if (sk_is_tcp(sk) && sk->sk_state == TCP_LISTEN) {
		WRITE_ONCE(sk->sk_max_ack_backlog, it->limit & INT_MAX);
		WRITE_ONCE(inet_csk(sk)->icsk_accept_queue.rskq_defer_accept, later->deferral);
	} else {
		WRITE_ONCE(sk->sk_shutdown, sk->sk_shutdown | (it->shutdown & SHUTDOWN_MASK));
	}
	if (it->error && it->error < ERESTARTSYS)
		WRITE_ONCE(sk->sk_err, it->error);
	release_sock(sk);
}
