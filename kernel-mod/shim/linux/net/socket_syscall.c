// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The system calls that the kernel would answer without asking a proxy socket, and socket(2), which
 * creates one. The probe in task/syscall_guard.c intercepts them.
 */
#include <linux/compat.h>
#include <linux/file.h>
#include <linux/fs_struct.h>
#include <linux/nsproxy.h>
#include <linux/pid_namespace.h>
#include <asm/syscall.h>

#include "address.h"
#include "../task/job_namespaces.h"
#include "../task/landlock.h"
#include "../task/syscall_resume.h"
#include "socket.h"

/*
 * Whether the caller has the same network and security context as the init process of its PID
 * namespace, and for Unix sockets the same root directory. The job's init acts for it on the other
 * node, so that must make no difference.
 */
bool holon_socket_caller_is_plain(int family)
{
	struct task_struct *init;
	bool is_plain;

	guard(rcu)();
	init = READ_ONCE(task_active_pid_ns(current)->child_reaper);
	if (!init || !current->nsproxy || !current->fs || current_user_ns() != &init_user_ns ||
	    holon_is_confined(current_cred(), __task_cred(init), NULL))
		return false;
	task_lock(init);
	is_plain = init->nsproxy && init->nsproxy->net_ns == current->nsproxy->net_ns &&
		   (family != AF_UNIX ||
		    (init->fs && path_equal(&init->fs->root, &current->fs->root)));
	task_unlock(init);
	return is_plain;
}

/* A job's own address is in use where the job runs. The home's copy of the namespace is idle. */
bool kpi_caller_has_own_network(u32 family)
{
	return (family == AF_INET || family == AF_INET6 || family == AF_NETLINK) &&
	       holon_net_has_address(current->nsproxy->net_ns);
}

static bool syscall_socket(int family, int type, int protocol, s64 *result)
{
	const int flags = type & ~SOCK_TYPE_MASK;
	struct kpi_file *file;
	struct kpi_socket_call call = {
		.action = KPI_SOCKET_CREATE,
		.args = { family, type & SOCK_TYPE_MASK, protocol },
		.output = { .files = &file, .files_len = 1 },
	};

	if ((flags & ~(SOCK_CLOEXEC | SOCK_NONBLOCK)) ||
	    !holon_socket_family_allowed(family, call.args[1], protocol) ||
	    !holon_syscall_is_away() || !holon_socket_caller_is_plain(family))
		return false;
	if (kpi_caller_has_own_network(family))
		return false;
	*result = kapi_socket_create(&call);
	if (*result < 0)
		return true;
	*result = -EPROTO;
	if (call.output.files_len) {
		kpi_file_flags_set(file, O_NONBLOCK, flags);
		*result = kpi_file_install(file, flags & O_CLOEXEC);
		kpi_file_put(file);
	}
	return true;
}

static int syscall_list_interfaces(void *ctx, struct ifconf __user *to)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_IOCTL, .args = { SIOCGIFCONF } };
	u8 *list __free(kfree) = kmalloc(HOLON_SOCKET_VALUE_MAX, GFP_KERNEL);
	struct ifconf header;
	int len;

	if (!list)
		return -ENOMEM;
	if (copy_from_user(&header, to, sizeof(header)))
		return -EFAULT;
	/* Without any room, the result is the length that the list needs. */
	if (header.ifc_buf && header.ifc_len <= 0)
		return put_user(0, &to->ifc_len);
	call.output.data.at = list;
	call.output.data.len = header.ifc_buf ? min(header.ifc_len, HOLON_SOCKET_VALUE_MAX) : 0;
	len = kapi_socket_call(ctx, &call);
	if (len < 0)
		return len;
	if (copy_to_user(header.ifc_buf, list, call.output.data.len))
		return -EFAULT;
	return put_user(len, &to->ifc_len);
}

/*
 * Whether the call sets or clears O_ASYNC, and which. A proxy would ignore the change. The guard
 * has taken the caller home by now, so this concerns a socket of some other node.
 */
static bool syscall_sets_async(long number, const unsigned long *args, int *on)
{
	*on = args[2] & FASYNC;
	if (number == __NR_fcntl)
		return (u32)args[1] == F_SETFL;
	return number == __NR_ioctl && (u32)args[1] == FIOASYNC &&
	       !get_user(*on, (int __user *)args[2]);
}

/* An error that a signal has left in a proxy would surface only in the next recvmmsg(2). */
static void syscall_forget_interruption(unsigned int number)
{
	CLASS(fd, open)(number);

	if (!fd_empty(open) && holon_proxy_socket_ctx(fd_file(open)))
		holon_recvmmsg_clear_error(sock_from_file(fd_file(open)));
}

bool holon_socket_syscall(struct pt_regs *regs, long number, s64 *result)
{
	bool gets_option, lists_interfaces;
	unsigned long args[6];
	struct file *file;
	void *ctx;
	int on = 0;

	if (number == __NR_recvmmsg && !in_compat_syscall())
		syscall_forget_interruption(regs->di);
	if ((number != __NR_socket && number != __NR_getsockopt && number != __NR_ioctl &&
	     number != __NR_fcntl) || in_compat_syscall())
		return false;
	syscall_get_arguments(current, regs, args);
	if (number == __NR_socket)
		return syscall_socket(args[0], args[1], args[2], result);
	gets_option = number == __NR_getsockopt && (int)args[1] == SOL_SOCKET;
	lists_interfaces = number == __NR_ioctl && (u32)args[1] == SIOCGIFCONF;
	if (!gets_option && !lists_interfaces && !syscall_sets_async(number, args, &on))
		return false;
	file = fget(args[0]);
	if (!file)
		return false;
	ctx = holon_proxy_socket_ctx(file);
	if (ctx && gets_option)
		*result = holon_proxy_getsockopt(sock_from_file(file), SOL_SOCKET, args[2],
						 (char __user *)args[3], (int __user *)args[4]);
	else if (ctx && lists_interfaces)
		*result = syscall_list_interfaces(ctx, (struct ifconf __user *)args[2]);
	else if (!on == !(file->f_flags & FASYNC))
		ctx = NULL;
	else
		*result = -EOPNOTSUPP;
	fput(file);
	return ctx;
}
