// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Dumps and restores the netlink sockets with which programs watch interfaces and routes. They are
 * handled like unconnected sockets of the node's network, and borrow fields of struct kpi_inet:
 * `local` has the port ID, `peer` the bitmap of the groups, and `limit` the socket's type.
 */
#include <linux/netlink.h>

#include "address.h"

bool holon_is_route_socket(const struct sock *sk)
{
	return sk->sk_family == AF_NETLINK && sk->sk_protocol == NETLINK_ROUTE;
}

/* Unread notifications can be dropped, because the program is told so. Replies cannot. */
bool holon_route_socket_can_move(struct socket *sock)
{
	struct sockaddr_nl own, peer;

	return kernel_getsockname(sock, (void *)&own) > 0 &&
	       kernel_getpeername(sock, (void *)&peer) > 0 && !peer.nl_pid && !peer.nl_groups &&
	       !rcu_access_pointer(sock->sk->sk_filter) &&
	       (own.nl_groups || skb_queue_empty_lockless(&sock->sk->sk_receive_queue));
}

void holon_route_socket_state(const struct sock *sk, struct kpi_inet *out)
{
	*out = (struct kpi_inet){
		.family = AF_NETLINK,
		.protocol = NETLINK_ROUTE,
		.state = TCP_CLOSE,
		.socket_state = SS_UNCONNECTED,
		.error = READ_ONCE(sk->sk_err),
		.reuse = sk->sk_reuse,
		.locks = sk->sk_userlocks,
		.send_buffer = READ_ONCE(sk->sk_sndbuf),
		.receive_buffer = READ_ONCE(sk->sk_rcvbuf),
		.limit = sk->sk_type,
	};
}

static int route_socket_get(struct socket *sock, int name, u8 __user *scratch, void *out, int len)
{
	u8 __user *value = scratch + sizeof(int);

	if (put_user(len, (int __user *)scratch) || clear_user(value, len))
		return -EFAULT;
	return do_sock_getsockopt(sock, false, SOL_NETLINK, name, USER_SOCKPTR(value),
				  USER_SOCKPTR(scratch)) ?:
	       (copy_from_user(out, value, len) ? -EFAULT : 0);
}

int holon_route_socket_dump(struct socket *sock, u8 __user *scratch, struct kpi_inet *out)
{
	struct sockaddr_nl own = {};
	int rc, is_quiet;

	kernel_getsockname(sock, (void *)&own);
	memcpy(out->local, &own.nl_pid, sizeof(own.nl_pid));
	rc = route_socket_get(sock, NETLINK_NO_ENOBUFS, scratch, &is_quiet, sizeof(is_quiet)) ?:
	     route_socket_get(sock, NETLINK_LIST_MEMBERSHIPS, scratch, out->peer,
			      sizeof(out->peer));
	/* The network will have changed. This error makes a subscriber read all of it again. */
	if (!rc && !is_quiet && memchr_inv(out->peer, 0, sizeof(out->peer)))
		out->error = ENOBUFS;
	return rc;
}

int holon_route_socket_restore(struct socket *sock, const struct kpi_inet *it)
{
	struct sockaddr_nl own = { .nl_family = AF_NETLINK };
	int rc = 0;

	memcpy(&own.nl_pid, it->local, sizeof(own.nl_pid));
	if (own.nl_pid)
		rc = kernel_bind(sock, (void *)&own, sizeof(own));
	for (u32 group = 1; !rc && group <= BITS_PER_BYTE * sizeof(it->peer); group++)
		if (it->peer[(group - 1) / BITS_PER_BYTE] & BIT((group - 1) % BITS_PER_BYTE))
			rc = do_sock_setsockopt(sock, false, SOL_NETLINK, NETLINK_ADD_MEMBERSHIP,
						KERNEL_SOCKPTR(&group), sizeof(group));
	return rc;
}
