// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Serves setsockopt(2), getsockopt(2) and ioctl(2) for the proxy sockets of other nodes. */
#include <linux/if.h>
#include <linux/uaccess.h>

#include "socket.h"

/* An option that is not listed becomes one that no protocol has, so that it fails in that way. */
static int socket_option_name(const struct kpi_socket_call *call)
{
	return holon_socket_option_allowed(call->args[0], call->args[1]) ? call->args[1] : -1;
}

int holon_socket_set_option(struct socket *sock, const struct kpi_socket_call *call)
{
	return do_sock_setsockopt(sock, false, call->args[0], socket_option_name(call),
				  KERNEL_SOCKPTR(call->input.data.at), call->input.data.len);
}

int holon_socket_get_option(struct socket *sock, const struct kpi_socket_call *call,
			    u8 __user *scratch, struct kpi_bytes *value)
{
	int room = min(call->output.data.len, HOLON_SOCKET_VALUE_MAX), len, rc;

	if (put_user(room, (int __user *)scratch))
		return -ENOMEM;
	rc = do_sock_getsockopt(sock, false, call->args[0], socket_option_name(call),
				USER_SOCKPTR(scratch + PAGE_SIZE),
				USER_SOCKPTR(call->args[2] ? NULL : scratch));
	if (rc && rc != -ERANGE)
		return rc;
	if (get_user(len, (int __user *)scratch) || len < 0)
		return -ENOMEM;
	if (rc)
		return len ?: rc;
	value->len = min(len, room);
	return copy_from_user(value->at, scratch + PAGE_SIZE, value->len) ? -ENOMEM : 0;
}

/* Returns the length of the list, which is not copied if there is no room at all. */
static int socket_list_interfaces(struct file *file, u32 room, u8 __user *scratch,
				  struct kpi_bytes *list)
{
	struct ifconf header = { .ifc_len = min(room, HOLON_SOCKET_VALUE_MAX) };
	int rc;

	header.ifc_buf = room ? (char __user *)scratch + PAGE_SIZE : NULL;
	if (copy_to_user(scratch, &header, sizeof(header)))
		return -ENOMEM;
	rc = file->f_op->unlocked_ioctl(file, SIOCGIFCONF, (unsigned long)scratch);
	if (rc)
		return rc;
	if (copy_from_user(&header, scratch, sizeof(header)))
		return -ENOMEM;
	list->len = min3((u32)header.ifc_len, room, (u32)HOLON_SOCKET_VALUE_MAX);
	return copy_from_user(list->at, scratch + PAGE_SIZE, list->len) ? -ENOMEM : header.ifc_len;
}

int holon_socket_ioctl(struct file *file, const struct kpi_socket_call *call, u8 __user *scratch,
		       struct kpi_bytes *result)
{
	const size_t len = holon_socket_ioctl_len(call->args[0]);
	int rc;

	if (call->args[0] == SIOCGIFCONF)
		return socket_list_interfaces(file, call->output.data.len, scratch, result);
	if (!len || call->input.data.len != len || call->output.data.len != len)
		return -EINVAL;
	if (copy_to_user(scratch, call->input.data.at, len))
		return -ENOMEM;
	rc = file->f_op->unlocked_ioctl(file, call->args[0], (unsigned long)scratch);
	if (rc)
		return rc == -ENOIOCTLCMD ? -ENOTTY : rc;
	result->len = len;
	return copy_from_user(result->at, scratch, len) ? -ENOMEM : 0;
}
