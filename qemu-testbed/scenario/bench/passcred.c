// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// Preloaded into CRIU. Debian's version reads SO_PASSCRED and SO_PASSSEC of every socket, and fails
// because current kernels reject them for TCP. This reports them as off.
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int getsockopt(int fd, int level, int name, void *value, socklen_t *len)
{
	const int result = syscall(SYS_getsockopt, fd, level, name, value, len);

	if (!result || errno != EOPNOTSUPP || level != SOL_SOCKET ||
	    (name != SO_PASSCRED && name != SO_PASSSEC))
		return result;
	*(int *)value = 0;
	return 0;
}
