// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The socket protocols, options and ioctls that are forwarded to another node.
 *
 * These lists are a security boundary. The node that has the socket runs the operation in the
 * job's init process, which belongs to root. An argument that contained a pointer, a descriptor or
 * a PID would be resolved there, so only operations on plain values may be listed.
 *
 * Each entry of an array named forwarded_* needs a probe in the testbed's forwarded_probes.py.
 */
#include <linux/icmp.h>
#include <linux/icmpv6.h>
#include <linux/if.h>
#include <linux/in.h>
#include <linux/in6.h>
#include <linux/mptcp.h>
#include <linux/netlink.h>
#include <linux/sockios.h>
#include <linux/tcp.h>
#include <linux/udp.h>

#include "socket.h"

static const struct {
	u16 family, type, protocol;
} forwarded_protocols[] = {
	{ AF_UNIX, SOCK_STREAM },
	{ AF_UNIX, SOCK_DGRAM },
	{ AF_UNIX, SOCK_SEQPACKET },
	{ AF_INET, SOCK_STREAM, IPPROTO_TCP },
	{ AF_INET, SOCK_STREAM, IPPROTO_MPTCP },
	{ AF_INET, SOCK_DGRAM, IPPROTO_UDP },
	{ AF_INET, SOCK_DGRAM, IPPROTO_ICMP },
	{ AF_INET, SOCK_RAW },
	{ AF_INET6, SOCK_STREAM, IPPROTO_TCP },
	{ AF_INET6, SOCK_STREAM, IPPROTO_MPTCP },
	{ AF_INET6, SOCK_DGRAM, IPPROTO_UDP },
	{ AF_INET6, SOCK_DGRAM, IPPROTO_ICMPV6 },
	{ AF_INET6, SOCK_RAW },
	{ AF_NETLINK, SOCK_DGRAM, NETLINK_ROUTE },
	{ AF_NETLINK, SOCK_DGRAM, NETLINK_SOCK_DIAG },
};

bool kpi_socket_is_forwarded(u32 family, u32 type, u32 protocol)
{
	const bool is_ip = family == AF_INET || family == AF_INET6;

	/* Reduce the arguments to those that select the kernel's implementation. */
	if (!is_ip && type == SOCK_RAW)
		type = SOCK_DGRAM;
	if (family == AF_UNIX || type == SOCK_RAW)
		protocol = 0;
	else if (is_ip && !protocol)
		protocol = type == SOCK_STREAM ? IPPROTO_TCP : IPPROTO_UDP;
	for (size_t i = 0; i < ARRAY_SIZE(forwarded_protocols); i++)
		if (forwarded_protocols[i].family == family &&
		    forwarded_protocols[i].type == type &&
		    forwarded_protocols[i].protocol == protocol)
			return true;
	return false;
}

/* Whether socket(2) asks the home, which refuses the protocols that are not listed. */
bool holon_socket_family_allowed(int family, int type, int protocol)
{
	switch (family) {
	case AF_UNIX:
		return true;
	case AF_INET:
	case AF_INET6:
		return type != SOCK_PACKET;
	case AF_NETLINK:
		return protocol == NETLINK_ROUTE || protocol == NETLINK_SOCK_DIAG;
	default:
		return false;
	}
}

static const u8 forwarded_socket_options[] = {
	SO_DEBUG, SO_REUSEADDR, SO_REUSEPORT, SO_TYPE, SO_DOMAIN, SO_PROTOCOL, SO_ERROR,
	SO_DONTROUTE, SO_BROADCAST, SO_SNDBUF, SO_RCVBUF, SO_SNDBUFFORCE, SO_RCVBUFFORCE,
	SO_BUF_LOCK, SO_KEEPALIVE, SO_OOBINLINE, SO_NO_CHECK, SO_PRIORITY, SO_LINGER, SO_BSDCOMPAT,
	SO_PASSCRED, SO_PASSSEC, SO_PASSRIGHTS, SO_PEERCRED, SO_PEERGROUPS, SO_PEERSEC, SO_PEERNAME,
	SO_RCVLOWAT, SO_SNDLOWAT, SO_RCVTIMEO_OLD, SO_RCVTIMEO_NEW, SO_SNDTIMEO_OLD,
	SO_SNDTIMEO_NEW, SO_BINDTODEVICE, SO_BINDTOIFINDEX, SO_TIMESTAMP_OLD, SO_TIMESTAMP_NEW,
	SO_TIMESTAMPNS_OLD, SO_TIMESTAMPNS_NEW, SO_ACCEPTCONN, SO_MARK, SO_RXQ_OVFL, SO_PEEK_OFF,
	SO_MAX_PACING_RATE, SO_INCOMING_CPU, SO_MEMINFO, SO_COOKIE,
};

static const u8 forwarded_ip_options[] = {
	IP_TOS, IP_TTL, IP_HDRINCL, IP_OPTIONS, IP_RECVOPTS, IP_RETOPTS, IP_PKTINFO,
	IP_MTU_DISCOVER, IP_MTU, IP_RECVERR, IP_RECVTTL, IP_RECVTOS, IP_FREEBIND, IP_TRANSPARENT,
	IP_RECVORIGDSTADDR, IP_MINTTL, IP_BIND_ADDRESS_NO_PORT, IP_LOCAL_PORT_RANGE, IP_UNICAST_IF,
	IP_MULTICAST_IF, IP_MULTICAST_TTL, IP_MULTICAST_LOOP, IP_MULTICAST_ALL, IP_ADD_MEMBERSHIP,
	IP_DROP_MEMBERSHIP, IP_ADD_SOURCE_MEMBERSHIP, IP_DROP_SOURCE_MEMBERSHIP, MCAST_JOIN_GROUP,
	MCAST_LEAVE_GROUP,
};

static const u8 forwarded_ipv6_options[] = {
	IPV6_V6ONLY, IPV6_UNICAST_HOPS, IPV6_UNICAST_IF, IPV6_MULTICAST_IF, IPV6_MULTICAST_HOPS,
	IPV6_MULTICAST_LOOP, IPV6_MULTICAST_ALL, IPV6_ADD_MEMBERSHIP, IPV6_DROP_MEMBERSHIP,
	MCAST_JOIN_GROUP, MCAST_LEAVE_GROUP, IPV6_MTU_DISCOVER, IPV6_MTU, IPV6_DONTFRAG,
	IPV6_RECVERR, IPV6_RECVPKTINFO, IPV6_PKTINFO, IPV6_RECVHOPLIMIT, IPV6_RECVTCLASS,
	IPV6_TCLASS, IPV6_FREEBIND, IPV6_TRANSPARENT, IPV6_CHECKSUM,
};

static const u8 forwarded_tcp_options[] = {
	TCP_NODELAY, TCP_MAXSEG, TCP_CORK, TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_KEEPCNT, TCP_SYNCNT,
	TCP_LINGER2, TCP_DEFER_ACCEPT, TCP_WINDOW_CLAMP, TCP_INFO, TCP_QUICKACK, TCP_CONGESTION,
	TCP_THIN_LINEAR_TIMEOUTS, TCP_USER_TIMEOUT, TCP_FASTOPEN, TCP_FASTOPEN_CONNECT,
	TCP_NOTSENT_LOWAT, TCP_INQ,
};

static const u8 forwarded_netlink_options[] = {
	NETLINK_ADD_MEMBERSHIP, NETLINK_DROP_MEMBERSHIP, NETLINK_PKTINFO, NETLINK_NO_ENOBUFS,
	NETLINK_CAP_ACK, NETLINK_EXT_ACK, NETLINK_GET_STRICT_CHK,
};

static const u8 forwarded_mptcp_options[] = { MPTCP_INFO };
static const u8 forwarded_udp_options[] = { UDP_CORK, UDP_SEGMENT };
static const u8 forwarded_raw_options[] = { ICMP_FILTER };
static const u8 forwarded_icmpv6_options[] = { ICMPV6_FILTER };

#define socket_lists(list, name) ((name) == (u8)(name) && memchr(list, name, sizeof(list)))

bool holon_socket_option_allowed(int level, int name)
{
	switch (level) {
	case SOL_SOCKET:
		return socket_lists(forwarded_socket_options, name);
	case SOL_IP:
		return socket_lists(forwarded_ip_options, name);
	case SOL_IPV6:
		return socket_lists(forwarded_ipv6_options, name);
	case SOL_TCP:
		return socket_lists(forwarded_tcp_options, name);
	case SOL_NETLINK:
		return socket_lists(forwarded_netlink_options, name);
	case SOL_MPTCP:
		return socket_lists(forwarded_mptcp_options, name);
	case SOL_UDP:
		return socket_lists(forwarded_udp_options, name);
	case SOL_RAW:
		return socket_lists(forwarded_raw_options, name);
	case SOL_ICMPV6:
		return socket_lists(forwarded_icmpv6_options, name);
	default:
		return false;
	}
}

static const u16 forwarded_queue_ioctls[] = { SIOCINQ, SIOCOUTQ, SIOCOUTQNSD, SIOCATMARK };

/* SIOCGIFCONF has a pointer in its argument, which socket_list_interfaces() replaces. */
static const u16 forwarded_interface_ioctls[] = {
	SIOCGIFNAME, SIOCGIFINDEX, SIOCGIFFLAGS, SIOCGIFADDR, SIOCGIFDSTADDR, SIOCGIFBRDADDR,
	SIOCGIFNETMASK, SIOCGIFMETRIC, SIOCGIFMTU, SIOCGIFHWADDR, SIOCGIFTXQLEN, SIOCGIFCONF,
};

size_t holon_socket_ioctl_len(unsigned int cmd)
{
	for (size_t i = 0; i < ARRAY_SIZE(forwarded_queue_ioctls); i++)
		if (forwarded_queue_ioctls[i] == cmd)
			return sizeof(int);
	for (size_t i = 0; i < ARRAY_SIZE(forwarded_interface_ioctls); i++)
		if (forwarded_interface_ioctls[i] == cmd)
			return cmd == SIOCGIFCONF ? 0 : sizeof(struct ifreq);
	return 0;
}
