// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Tells proxies, and the sockets that other nodes may use, from other files. */
#include <linux/file.h>

#include "socket_proxy.h"

struct socket *holon_real_socket(struct file *file)
{
	struct socket *sock = sock_from_file(file);

	/* A proxy has the family AF_UNSPEC. */
	if (!sock || !sock->sk ||
	    !kpi_socket_is_forwarded(sock->sk->sk_family, sock->type, sock->sk->sk_protocol))
		return NULL;
	return sock;
}

void *holon_proxy_socket_ctx(struct file *file)
{
	struct socket *sock = sock_from_file(file);

	if (!sock || READ_ONCE(sock->ops) != &holon_proxy_socket_ops || !sock->sk)
		return NULL;
	return proxy_of(sock)->ctx;
}

int holon_proxy_socket_family(struct file *file)
{
	return holon_proxy_socket_ctx(file) ? proxy_of(sock_from_file(file))->family : AF_UNSPEC;
}
