// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Examines a job's sockets in the node's network, and finds the other ends of its connections. */
#include <linux/fdtable.h>
#include <linux/inetdevice.h>
#include <net/addrconf.h>
#include <net/inet6_hashtables.h>

#include "address.h"

/* NULL unless it is a TCP, UDP or routing socket. */
static struct sock *node_sock(struct kpi_file *f)
{
	const struct socket *sock = holon_real_socket((struct file *)f);
	struct sock *sk = sock ? sock->sk : NULL;

	return sk && (sk_is_tcp(sk) || sk_is_udp(sk) || holon_is_route_socket(sk)) ? sk : NULL;
}

bool kpi_inet_is_in_network_of(struct kpi_file *f, struct task_struct *init)
{
	const struct sock *sk = node_sock(f);
	struct net *net = sk ? holon_task_get_net(init) : NULL;
	const bool is_same = net && net_eq(sock_net(sk), net);

	if (net)
		put_net(net);
	return is_same;
}

bool kpi_inet_is_bound_to_device(struct kpi_file *f)
{
	const struct sock *sk = node_sock(f);

	return sk && READ_ONCE(sk->sk_bound_dev_if);
}

bool kpi_inet_needs_capability(struct kpi_file *f)
{
	const struct sock *sk = node_sock(f);

	if (!sk || !sk_is_inet(sk))
		return false;
	return (sk->sk_num && inet_port_requires_bind_service(sock_net(sk), sk->sk_num)) ||
	       READ_ONCE(sk->sk_mark) || inet_test_bit(TRANSPARENT, sk);
}

int kpi_inet_state(struct kpi_file *f, struct kpi_inet *out)
{
	struct kpi_inet_parts parts = {};
	struct sock *sk = node_sock(f);
	const int rc = sk ? holon_inet_dump_state(sk, &parts) : -ENOTSOCK;

	*out = parts.state;
	return rc == -ENOSPC ? 0 : rc;
}

int kpi_inet_dump_backlog(struct kpi_file *f, struct kpi_inet_parts *out)
{
	struct holon_socks requests = {};
	struct sock *sk = node_sock(f);
	int rc = kpi_inet_state(f, &out->state);

	if (rc || out->state.state != TCP_LISTEN)
		return rc ?: -ESTALE;
	rc = holon_listener_dump(sk, &requests, &out->unread);
	holon_socks_put(&requests);
	return rc;
}

struct sock *holon_tcp_find(const struct net *net, const struct kpi_inet *names)
{
	const __be16 peer_port = (__force __be16)names->peer_port;
	const u16 port = ntohs((__force __be16)names->local_port);
	/* An IPv4 address is the first word, or the last if it is mapped. */
	const int word = names->family == AF_INET ? 0 : 3;
	struct in6_addr local, peer;

	memcpy(&local, names->local, sizeof(local));
	memcpy(&peer, names->peer, sizeof(peer));
	guard(rcu)();
	if (names->family == AF_INET || ipv6_addr_v4mapped(&local))
		return __inet_lookup_established(net, peer.s6_addr32[word], peer_port,
						 local.s6_addr32[word], port, LOOPBACK_IFINDEX, 0);
	return __inet6_lookup_established(net, &peer, peer_port, &local, port, LOOPBACK_IFINDEX, 0);
}

static enum kpi_inet_holder node_holder(struct sock *sk, u64 *identity)
{
	enum kpi_inet_holder holder = KPI_INET_OPEN;

	if (!sk_fullsock(sk))
		return holon_tcp_is_handshake(sk) ? KPI_INET_HALF_OPEN : KPI_INET_NOBODY;
	/* This keeps a close from freeing the struct socket. */
	read_lock_bh(&sk->sk_callback_lock);
	if (sk->sk_socket)
		*identity = (unsigned long)READ_ONCE(sk->sk_socket->file);
	else
		holder = sock_flag(sk, SOCK_DEAD) ? KPI_INET_CLOSED : KPI_INET_UNACCEPTED;
	read_unlock_bh(&sk->sk_callback_lock);
	return holder;
}

static struct sock *node_find(struct kpi_file *beside, const struct kpi_inet *names)
{
	const struct sock *known = node_sock(beside);

	return known ? holon_tcp_find(sock_net(known), names) : NULL;
}

enum kpi_inet_holder kpi_inet_find(struct kpi_file *beside, const struct kpi_inet *names,
				   u64 *identity)
{
	struct sock *sk = node_find(beside, names);
	enum kpi_inet_holder holder;

	if (!sk)
		return KPI_INET_NOBODY;
	holder = node_holder(sk, identity);
	sock_gen_put(sk);
	return holder;
}

int kpi_inet_dump_unheld(struct kpi_file *beside, const struct kpi_inet *names,
			 struct kpi_inet_parts *out)
{
	struct sock *sk = node_find(beside, names);
	int rc = -ESTALE;

	if (!sk)
		return rc;
	if (sk_fullsock(sk) && !READ_ONCE(sk->sk_socket) && holon_tcp_is_plain(sk))
		rc = holon_inet_dump_state(sk, out);
	sock_gen_put(sk);
	return rc;
}

void kpi_inet_reset_on_close(void)
{
	struct file *file;

	for (unsigned int fd = 0; (file = fget_task_next(current, &fd)); fd++) {
		struct sock *sk = node_sock((struct kpi_file *)file);

		if (sk && sk_is_tcp(sk))
			sock_no_linger(sk);
		fput(file);
	}
}

bool kpi_inet_has_address(struct task_struct *task, const u8 *bytes)
{
	struct net *net = holon_task_get_net(task);
	struct in6_addr address;
	unsigned int type;
	bool has_it;

	if (!net)
		return false;
	memcpy(&address, bytes, sizeof(address));
	if (ipv6_addr_v4mapped(&address)) {
		type = inet_addr_type(net, address.s6_addr32[3]);
		has_it = type == RTN_LOCAL || type == RTN_BROADCAST || type == RTN_MULTICAST;
	} else {
		has_it = ipv6_addr_is_multicast(&address) ||
			 ipv6_chk_addr(net, &address, NULL, false);
	}
	put_net(net);
	return has_it;
}

static bool node_find_four(struct net_device *device, __be32 *address)
{
	const struct in_device *inet = __in_dev_get_rcu(device);
	const struct in_ifaddr *own;

	if (!inet)
		return false;
	in_dev_for_each_ifa_rcu(own, inet) {
		if (inet_ifa_match(*address, own)) {
			*address = own->ifa_local;
			return true;
		}
	}
	return false;
}

static bool node_find_six(struct net_device *device, struct in6_addr *address)
{
	const u32 unsuitable = IFA_F_TENTATIVE | IFA_F_TEMPORARY | IFA_F_DEPRECATED;
	const struct inet6_dev *inet = __in6_dev_get(device);
	const struct inet6_ifaddr *own;

	if (!inet)
		return false;
	list_for_each_entry_rcu(own, &inet->addr_list, if_list) {
		if (!(READ_ONCE(own->flags) & unsuitable) &&
		    ipv6_prefix_equal(address, &own->addr, own->prefix_len)) {
			*address = own->addr;
			return true;
		}
	}
	return false;
}

static bool node_find_address(struct net *net, struct in6_addr *address)
{
	struct net_device *device;

	guard(rcu)();
	for_each_netdev_rcu(net, device) {
		if (ipv6_addr_v4mapped(address) ? node_find_four(device, &address->s6_addr32[3]) :
						  node_find_six(device, address))
			return true;
	}
	return false;
}

/* Counts `index` down past the device's addresses, until it has found that one. Under RCU. */
static bool node_address_of(struct net_device *device, u32 *index, struct in6_addr *out)
{
	const struct inet6_dev *six = __in6_dev_get(device);
	const struct in_device *four = __in_dev_get_rcu(device);
	const struct inet6_ifaddr *own_six;
	const struct in_ifaddr *own_four;

	if (four) {
		in_dev_for_each_ifa_rcu(own_four, four) {
			ipv6_addr_set_v4mapped(own_four->ifa_local, out);
			if (!(*index)--)
				return true;
		}
	}
	if (!six)
		return false;
	list_for_each_entry_rcu(own_six, &six->addr_list, if_list) {
		*out = own_six->addr;
		if (!(ipv6_addr_type(out) & IPV6_ADDR_LINKLOCAL) && !(*index)--)
			return true;
	}
	return false;
}

bool kpi_inet_address(struct task_struct *task, u32 index, u8 *bytes)
{
	struct net *net = holon_task_get_net(task);
	struct in6_addr address = {};
	struct net_device *device;
	bool is_found = false;

	if (!net)
		return false;
	rcu_read_lock();
	for_each_netdev_rcu(net, device)
		is_found = is_found || node_address_of(device, &index, &address);
	rcu_read_unlock();
	memcpy(bytes, &address, sizeof(address));
	put_net(net);
	return is_found;
}

bool kpi_inet_address_beside(struct task_struct *task, u8 *bytes)
{
	struct net *net = holon_task_get_net(task);
	struct in6_addr address;
	bool is_found;

	if (!net)
		return false;
	memcpy(&address, bytes, sizeof(address));
	is_found = node_find_address(net, &address);
	memcpy(bytes, &address, sizeof(address));
	put_net(net);
	return is_found;
}
