// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The paths of Unix sockets, which the job's init looks up for a caller on another node.
 *
 * A magic link such as /proc/self/fd/3 would lead to the init's own files, whatever the caller's
 * credentials. The init therefore never follows one. If a path has such a link, the caller resolves
 * it, and repeats the request with the result.
 */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/fs_struct.h>
#include <linux/namei.h>
#include <linux/un.h>
#include <net/af_unix.h>

#include "socket.h"

#define SOCKET_PATH_OFFSET offsetof(struct sockaddr_un, sun_path)

size_t holon_socket_path_len(const struct kpi_bytes *name)
{
	const struct sockaddr_un *address = (void *)name->at;

	if (name->len <= SOCKET_PATH_OFFSET || name->len > sizeof(*address) ||
	    address->sun_family != AF_UNIX)
		return 0;
	return strnlen(name->at + SOCKET_PATH_OFFSET, name->len - SOCKET_PATH_OFFSET);
}

static const char *socket_path_text(const struct kpi_socket_call *call)
{
	return call->input.name.at + SOCKET_PATH_OFFSET;
}

/* The length of the part that has to exist: the directory for a bind, and otherwise all of it. */
static size_t socket_path_existing_len(const struct kpi_socket_call *call)
{
	size_t len = holon_socket_path_len(&call->input.name);
	const char *text = socket_path_text(call);

	if (call->action != KPI_SOCKET_BIND)
		return len;
	while (len && text[len - 1] == '/')
		len--;
	while (len && text[len - 1] != '/')
		len--;
	return len;
}

static int socket_path_find(const char *text, size_t len, unsigned int flags, struct path *out)
{
	char *name __free(kfree) = kmemdup_nul(text, len, GFP_KERNEL);

	return name ? kern_path(len ? name : ".", flags | LOOKUP_FOLLOW, out) : -ENOMEM;
}

static int socket_path_find_existing(const struct kpi_socket_call *call, unsigned int flags,
				     struct path *out)
{
	return socket_path_find(socket_path_text(call), socket_path_existing_len(call), flags, out);
}

/* --- on the caller's node --- */

static s64 socket_path_call_at(void *ctx, struct kpi_socket_call *call, const struct path *at)
{
	char *buffer __free(kfree) = kmalloc(PATH_MAX, GFP_KERNEL), *text;
	struct path again __free(path_put) = {};
	s64 rc;

	if (!buffer)
		return -ENOMEM;
	text = d_unlinked(at->dentry) ? ERR_PTR(-ENOENT) : d_path(at, buffer, PATH_MAX);
	if (IS_ERR(text))
		return kapi_syscall_socket_limit(PTR_ERR(text));
	if (call->args[2]) {
		/* A magic link can lead to a pipe, below a mount or into another namespace. */
		if (*text != '/')
			return -ECONNREFUSED;
		rc = kern_path(text, 0, &again);
		if (!rc && d_inode(again.dentry) != d_inode(at->dentry))
			rc = -ENOENT;
		/* At home, the link needs no path to its target. */
		if (rc)
			return rc == -EACCES || rc == -ENOENT ? kapi_syscall_socket_limit(rc) : rc;
	}
	call->cwd = (struct kpi_bytes){ text, strlen(text) };
	rc = kapi_socket_call(ctx, call);
	call->cwd = (struct kpi_bytes){};
	/* The init has to search the directories above the starting point, unlike the caller. */
	if (rc == -EACCES && !call->args[2] && kern_path(text, 0, &again) == -EACCES)
		return kapi_syscall_socket_limit(rc);
	return rc;
}

/* Repeats a call that has failed with `error`, if its path has a magic link. */
static s64 socket_path_call_resolved(void *ctx, struct kpi_socket_call *call, s64 error)
{
	struct path found __free(path_put) = {};
	s64 rc = socket_path_find_existing(call, LOOKUP_NO_MAGICLINKS, &found);

	/* The system call guard is taking the caller home, or the link exists only in the init. */
	if (rc == -ERESTARTNOINTR || (rc == -ENOENT && error == -ELOOP))
		return rc;
	if (rc != -ELOOP)
		return error;
	call->args[2] = true;
	rc = socket_path_find_existing(call, 0, &found) ?: socket_path_call_at(ctx, call, &found);
	call->args[2] = false;
	return rc;
}

/* The holder is asked first, because only it has paths such as /dev/log. */
s64 holon_socket_path_call(void *ctx, struct kpi_socket_call *call)
{
	struct path pwd;
	s64 rc;

	if (*socket_path_text(call) == '/') {
		rc = kapi_socket_call(ctx, call);
	} else {
		get_fs_pwd(current->fs, &pwd);
		rc = socket_path_call_at(ctx, call, &pwd);
		path_put(&pwd);
	}
	if (rc == -ELOOP || rc == -ENOENT || rc == -EACCES)
		return socket_path_call_resolved(ctx, call, rc);
	return rc;
}

/* --- in the job's init, which has one thread and shares its fs_struct with nobody --- */

void holon_socket_swap_pwd(struct path *path)
{
	write_seqlock(&current->fs->seq);
	swap(current->fs->pwd, *path);
	write_sequnlock(&current->fs->seq);
}

static int socket_path_resolve(const struct kpi_socket_call *call, struct path *out)
{
	struct path pwd __free(path_put) = {};
	int rc = 0;

	if (call->args[2])
		return call->cwd.len && call->cwd.at[0] == '/' ?
			socket_path_find(call->cwd.at, call->cwd.len, LOOKUP_NO_MAGICLINKS, out) :
			-EINVAL;
	if (call->cwd.len)
		rc = socket_path_find(call->cwd.at, call->cwd.len,
				      LOOKUP_DIRECTORY | LOOKUP_NO_MAGICLINKS, &pwd);
	else
		get_fs_root(current->fs, &pwd);
	if (rc)
		return rc;
	holon_socket_swap_pwd(&pwd);
	rc = socket_path_find_existing(call, LOOKUP_NO_MAGICLINKS, out);
	holon_socket_swap_pwd(&pwd);
	return rc;
}

/*
 * Binds "dir/name" as ".///name" in that directory. The two have the same length, and the kernel
 * finds a bound socket by its inode, so the address can then be given the caller's spelling.
 */
static int socket_path_bind(struct socket *sock, const struct kpi_socket_call *call,
			    struct path *directory, int umask, holon_socket_attempt *attempt)
{
	const size_t len = socket_path_existing_len(call);
	struct kpi_socket_call safe = *call;
	struct sockaddr_un address;
	struct unix_address *bound;
	int rc;

	if (!d_can_lookup(directory->dentry))
		return -ENOTDIR;
	safe.input.name.at = memcpy(&address, call->input.name.at, call->input.name.len);
	memset(address.sun_path, '/', len);
	if (len > 1)
		address.sun_path[0] = '.';
	holon_socket_swap_pwd(directory);
	swap(current->fs->umask, umask);
	rc = attempt(sock, &safe);
	current->fs->umask = umask;
	holon_socket_swap_pwd(directory);
	bound = smp_load_acquire(&unix_sk(sock->sk)->addr);
	if (!rc && bound && bound->len > SOCKET_PATH_OFFSET + len)
		memcpy(bound->name->sun_path, socket_path_text(call), len);
	return rc;
}

/* The protocol repeats the lookup. A descriptor keeps a swapped link from changing its result. */
static int socket_path_reach(struct socket *sock, const struct kpi_socket_call *call,
			     const struct path *target, holon_socket_attempt *attempt)
{
	struct file *file __free(fput) = dentry_open(target, O_PATH, current_cred());
	const int fd = PTR_ERR_OR_ZERO(file) ?:
		       kpi_file_install((struct kpi_file *)file, O_CLOEXEC);
	struct sockaddr_un address = { .sun_family = AF_UNIX };
	struct kpi_socket_call safe = *call;
	int rc;

	if (fd < 0)
		return fd;
	snprintf(address.sun_path, sizeof(address.sun_path), "/proc/self/fd/%d", fd);
	safe.input.name = (struct kpi_bytes){ (u8 *)&address, sizeof(address) };
	rc = attempt(sock, &safe);
	close_fd(fd);
	return rc;
}

s64 holon_socket_path_serve(struct socket *sock, const struct kpi_socket_call *call, int umask,
			    holon_socket_attempt *attempt)
{
	struct path found __free(path_put) = {};
	int rc = socket_path_resolve(call, &found);

	if (rc)
		return rc;
	if (call->action == KPI_SOCKET_BIND)
		return socket_path_bind(sock, call, &found, umask, attempt);
	return socket_path_reach(sock, call, &found, attempt);
}
