/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Declarations shared by the socket_*.c files and the shims of remote files. */
#ifndef HOLON_SOCKET_SHIM_H
#define HOLON_SOCKET_SHIM_H

#include <linux/net.h>
#include <net/sock.h>

#include "kpi.h"

/* The longest value of a socket option, and the most bytes of an ioctl's result. */
#define HOLON_SOCKET_VALUE_MAX 4096

/* For a socket, kpi_file_info.rdev holds its family and its type. */
#define HOLON_SOCKET_RDEV(family, type) ((family) << 16 | (type))
#define HOLON_SOCKET_FAMILY(rdev) ((rdev) >> 16)
#define HOLON_SOCKET_TYPE(rdev) ((rdev) & SOCK_TYPE_MASK)

/* The only control data in a request for a Unix socket. A PID of 0 is the sender's own. */
struct holon_socket_credentials {
	struct cmsghdr header;
	struct ucred ids;
};

/* socket_allowed.c */
bool holon_socket_family_allowed(int family, int type, int protocol);
bool holon_socket_option_allowed(int level, int name);
size_t holon_socket_ioctl_len(unsigned int cmd); /* of its argument; 0 unless a listed value */

/*
 * For socket_proxy_msg.c: the call has transferred data already, so a pending error belongs to the
 * next one. The kernel has no use for this flag.
 */
#define HOLON_MSG_CONTINUES MSG_RST

/* socket_kind.c */
struct socket *holon_real_socket(struct file *file); /* NULL unless other nodes may use it */
void *holon_proxy_socket_ctx(struct file *file); /* NULL if it is no proxy socket */
int holon_proxy_socket_family(struct file *file); /* AF_UNSPEC if it is no proxy socket */

/* socket_pair.c */
struct sock *holon_unix_sock(struct kpi_file *f); /* NULL unless it is a Unix socket */
struct file *holon_unix_new(u32 type);
bool holon_unix_has_rare_state(struct sock *sk); /* which no image can hold */
bool holon_unix_get_owner(struct file *file, struct pid_namespace *ns,
			  struct kpi_pair_settings *out);
/* Leaves out the owner and the creator. */
void holon_unix_describe(struct kpi_file *f, struct kpi_pair_end *out);

/* socket_pair_queue.c */
size_t holon_unix_unread_len(struct sock *sk);

/* unix_dump.c */
u32 holon_unix_options(const struct sock *sk); /* KPI_UNIX_* */
bool holon_unix_may_replace(const struct path *path);

/* socket_path.c */
void holon_socket_swap_pwd(struct path *path); /* no other task may be using the directory */
typedef int holon_socket_attempt(struct socket *sock, const struct kpi_socket_call *call);
size_t holon_socket_path_len(const struct kpi_bytes *name); /* 0 unless it is a Unix path */
/* Makes a proxy's call whose name is a path. */
s64 holon_socket_path_call(void *ctx, struct kpi_socket_call *call);
/* Serves such a call in the job's init. `attempt` gets it with a name that is safe to look up. */
s64 holon_socket_path_serve(struct socket *sock, const struct kpi_socket_call *call, int umask,
			    holon_socket_attempt *attempt);

/* socket_serve.c */
struct pid *holon_socket_caller_pid(const struct kpi_socket_call *call);
void holon_socket_close_begin(void);
void holon_socket_close_finish(struct file *file); /* drops the caller's reference */

/* socket_serve_options.c. `scratch` is user memory: a page for a header, followed by a value. */
int holon_socket_set_option(struct socket *sock, const struct kpi_socket_call *call);
int holon_socket_get_option(struct socket *sock, const struct kpi_socket_call *call,
			    u8 __user *scratch, struct kpi_bytes *value);
int holon_socket_ioctl(struct file *file, const struct kpi_socket_call *call, u8 __user *scratch,
		       struct kpi_bytes *result);

/* socket_serve_msg.c */
bool holon_socket_wait_is_over(struct socket *sock, const struct kpi_socket_call *call, int rc);
int holon_socket_send(struct socket *sock, const struct kpi_socket_call *call);
int holon_socket_receive(struct socket *sock, struct kpi_socket_call *call, u8 __user *scratch,
			 struct kpi_socket_parts *output);

/* socket_proxy.c */
int holon_proxy_socket_new(void *ctx, const struct kpi_file_info *info, u32 flags,
			   struct kpi_file **out);
int holon_proxy_getsockopt(struct socket *sock, int level, int name, char __user *value,
			   int __user *len);

/* socket_syscall.c */
bool holon_socket_caller_is_plain(int family);
/* Carries out the caller's system call if it concerns a proxy, and returns whether it has. */
bool holon_socket_syscall(struct pt_regs *regs, long number, s64 *result);

#endif
