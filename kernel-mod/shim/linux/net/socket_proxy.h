/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* The state of a proxy socket. */
#ifndef HOLON_SOCKET_PROXY_H
#define HOLON_SOCKET_PROXY_H

#include "socket.h"

struct proxy_sock {
	struct sock sk;
	void *ctx;
	int family;
	const struct inode_operations *sockfs_ops;
	/* Its address cannot be bound again until the other node has closed it. */
	bool may_be_bound;
	/* The peer's address, for accept(2). */
	u32 accepted_len;
	u8 accepted[KPI_SOCKET_NAME_MAX];
};

static inline struct proxy_sock *proxy_of(const struct socket *sock)
{
	return container_of(sock->sk, struct proxy_sock, sk);
}

/* socket_proxy.c */
extern const struct proto_ops holon_proxy_socket_ops;
s64 holon_proxy_call(struct socket *sock, struct kpi_socket_call *call);
s64 holon_proxy_call_to(struct socket *sock, struct kpi_socket_call *call, void *name, int len);

/* socket_proxy_msg.c */
int holon_proxy_sendmsg(struct socket *sock, struct msghdr *msg, size_t len);
int holon_proxy_recvmsg(struct socket *sock, struct msghdr *msg, size_t len, int flags);

#endif
