// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// The calls of family.c that neither create nor end a task. Each is a function do_NAME, which takes
// its arguments from `word` and `arg`.

static long digest(const char *data, long len)
{
	unsigned int sum = 0;

	for (long i = 0; i < len; i++)
		sum = sum * 31 + (unsigned char)data[i];
	if (len > 0)
		tell(" data=%x", sum);
	return len;
}

static const char *filled(long byte, long len)
{
	return memset(buffer, byte, len);
}

// Gives a new descriptor the name in argument `i`.
static long keep(int i, long fd)
{
	if (fd >= 0)
		FD(i) = fd;
	return fd < 0 ? -1 : 0;
}

static long keep_both(int failed, const int *fds)
{
	return failed ? -1 : keep(0, fds[0]) + keep(1, fds[1]);
}

#define CALL(name, result) static long do_##name(void) { return (result); }

CALL(open, keep(0, open(word[1], arg[2], 0600)))
CALL(openat, keep(1, openat(FD(0), word[2], arg[3], 0600)))
CALL(unlink, unlink(word[0]))
CALL(rename, rename(word[0], word[1]))
CALL(mkdir, mkdir(word[0], 0700))
CALL(rmdir, rmdir(word[0]))
CALL(mkfifo, mkfifo(word[0], 0600))
CALL(fchdir, fchdir(FD(0)))
CALL(memfd, keep(0, memfd_create("family", arg[1])))
CALL(eventfd, keep(0, eventfd(0, arg[1])))
CALL(epoll, keep(0, epoll_create1(0)))
CALL(timerfd, keep(0, timerfd_create(CLOCK_MONOTONIC, arg[1])))
CALL(pidfd, keep(0, syscall(SYS_pidfd_open, arg[1], 0)))
CALL(inotify, keep(0, inotify_init1(IN_NONBLOCK)))
CALL(watch, inotify_add_watch(FD(0), word[1], IN_CREATE | IN_DELETE))
CALL(dup, keep(1, fcntl(FD(0), arg[2], 0)))
CALL(read, digest(buffer, read(FD(0), buffer, arg[1])))
CALL(write, write(FD(0), filled(arg[2], arg[1]), arg[1]))
CALL(pread, digest(buffer, pread(FD(0), buffer, arg[1], arg[2])))
CALL(pwrite, pwrite(FD(0), filled(arg[3], arg[1]), arg[1], arg[2]))
CALL(add, write(FD(0), &arg[1], sizeof(*arg)))
CALL(seek, lseek(FD(0), arg[1], arg[2]))
CALL(truncate, ftruncate(FD(0), arg[1]))
CALL(allocate, fallocate(FD(0), arg[1], arg[2], arg[3]))
CALL(fsync, fsync(FD(0)))
CALL(chmod, fchmod(FD(0), arg[1]))
CALL(fcntl, fcntl(FD(0), arg[1], arg[2]))
CALL(flock, flock(FD(0), arg[1] | LOCK_NB))
CALL(sendfile, sendfile(FD(0), FD(1), NULL, arg[2]))
CALL(splice, splice(FD(0), NULL, FD(1), NULL, arg[2], SPLICE_F_NONBLOCK))
CALL(tee, tee(FD(0), FD(1), arg[2], SPLICE_F_NONBLOCK))
CALL(vmsplice, vmsplice(FD(0), &(struct iovec){ "constant", 8 }, 1, SPLICE_F_NONBLOCK))
CALL(poll, 0)
CALL(shutdown, shutdown(FD(0), arg[1]))
CALL(accept, keep(1, accept(FD(0), NULL, NULL)))
CALL(control, ioctl(FD(0), TIOCSCTTY, 0))
CALL(pidfd_kill, syscall(SYS_pidfd_send_signal, FD(0), arg[1], NULL, 0))

CALL(load, *(volatile unsigned char *)(MAP(0) + arg[1]))
CALL(store, (*(volatile char *)(MAP(0) + arg[1]) = arg[2], 0))
CALL(increment, __atomic_fetch_add((unsigned int *)(MAP(0) + arg[1]), 1, __ATOMIC_SEQ_CST))
CALL(copy_in, (memcpy(MAP(0) + arg[1], filled(arg[3], arg[2]), arg[2]), 0))
CALL(copy_out, digest(memcpy(buffer, MAP(0) + arg[1], arg[2]), arg[2]))
CALL(read_into, read(FD(0), MAP(1) + arg[2], arg[3]))
CALL(write_from, write(FD(0), MAP(1) + arg[2], arg[3]))
CALL(wake, syscall(SYS_futex, MAP(0) + arg[1], FUTEX_WAKE, 1, NULL, NULL, 0))
CALL(msync, msync(MAP(0), MAP_LEN, MS_SYNC))
CALL(mprotect, mprotect(MAP(0), MAP_LEN, arg[1]))
CALL(madvise, madvise(MAP(0), MAP_LEN, arg[1]))

CALL(kill, kill(arg[0], arg[1]))
CALL(killpg, kill(-arg[0], arg[1]))
CALL(sigqueue, sigqueue(arg[0], arg[1], (union sigval){ 0 }))
CALL(setsid, setsid() < 0 ? -1 : 0)
CALL(setpgid, setpgid(arg[0], arg[1]))
CALL(prctl, prctl(arg[0], arg[1], 0, 0, 0))
CALL(priority, syscall(SYS_getpriority, PRIO_PROCESS, arg[0]) < 0 ? -1 : 0)
CALL(kcmp, syscall(SYS_kcmp, arg[0], arg[1], KCMP_VM, 0, 0) < 0 ? -1 : 0)
CALL(getfd, keep(2, syscall(SYS_pidfd_getfd, FD(0), FD(1), 0)))
CALL(wait_group, waitpid(-getpgrp(), NULL, WNOHANG))
CALL(waitid_group, waitid(P_PGID, getpgrp(), &(siginfo_t){}, WEXITED | WNOHANG))
// This has no effect, but takes the caller home.
CALL(semget, semget(1, -1, 0))
CALL(ids, tell("parent=#%d group=#%d session=#%d", getppid(), getpgrp(), getsid(0)))
CALL(ids_of, tell("group=#%d session=#%d", getpgid(arg[0]), getsid(arg[0])))
CALL(signals, tell("queued=%d parent-deaths=%d pipe=%d hangup=%d", self.queued,
		   self.parent_deaths, self.broken_pipes, self.hangups))

static long do_capget(void)
{
	struct __user_cap_header_struct header = { _LINUX_CAPABILITY_VERSION_3, arg[0] };
	struct __user_cap_data_struct data[_LINUX_CAPABILITY_U32S_3];

	return syscall(SYS_capget, &header, data);
}

// Computes until the caller has used 200 ms of CPU time.
static long do_spin(void)
{
	while (clock() < CLOCKS_PER_SEC / 5)
		;
	return 0;
}

// Whether a process has done that.
static long do_cpu_clock(void)
{
	struct timespec time;
	clockid_t clock;

	errno = clock_getcpuclockid(arg[0], &clock);
	if (errno || clock_gettime(clock, &time))
		return -1;
	return time.tv_sec || time.tv_nsec >= 200000000;
}

static long do_close(void)
{
	int fd = FD(0);

	FD(0) = -1;
	return close(fd);
}

static long do_reopen(void)
{
	char path[32];

	sprintf(path, "/proc/self/fd/%d", FD(0));
	return keep(1, open(path, arg[2] | O_NONBLOCK | O_NOCTTY));
}

static long do_stat(void)
{
	struct stat it;

	if (fstat(FD(0), &it))
		return -1;
	return tell("mode=%o links=%ld size=%ld", it.st_mode, (long)it.st_nlink,
		    S_ISREG(it.st_mode) ? (long)it.st_size : 0);
}

static long do_list(void)
{
	long len, count = 0;

	if (lseek(FD(0), 0, SEEK_SET) < 0 || (len = getdents64(FD(0), buffer, 8192)) < 0)
		return -1;
	for (long at = 0; at < len; at += ((struct dirent64 *)(buffer + at))->d_reclen)
		count++;
	return count;
}

// Which of several conflicting locks a test finds is not defined, so only their existence counts.
static long do_lock(void)
{
	struct flock lock = { arg[2], arg[3], arg[4], arg[5] };

	if (fcntl(FD(0), arg[1], &lock))
		return -1;
	return (arg[1] == F_GETLK || arg[1] == F_OFD_GETLK) && lock.l_type != F_UNLCK;
}

static long do_pipe(void)
{
	int fds[2];

	return keep_both(pipe2(fds, arg[2]), fds);
}

static long do_pair(void)
{
	int fds[2];

	return keep_both(socketpair(AF_UNIX, arg[2], 0, fds), fds);
}

static long do_pty(void)
{
	int fds[2] = { posix_openpt(O_RDWR | O_NOCTTY) };
	struct termios settings;

	if (fds[0] < 0 || unlockpt(fds[0]) ||
	    (fds[1] = ioctl(fds[0], TIOCGPTPEER, O_RDWR | O_NOCTTY)) < 0 ||
	    tcgetattr(fds[1], &settings))
		return -1;
	cfmakeraw(&settings);
	return keep_both(tcsetattr(fds[1], TCSANOW, &settings), fds);
}

static long do_signalfd(void)
{
	sigset_t none;

	sigemptyset(&none);
	return keep(0, signalfd(-1, &none, SFD_NONBLOCK));
}

// The address is a port on the loopback interface, "@" and an abstract name, or a path.
static long open_socket(bool is_server)
{
	struct sockaddr_in inet = { AF_INET, htons(arg[1]), { htonl(INADDR_LOOPBACK) } };
	struct sockaddr_un local = { AF_UNIX };
	struct sockaddr *address = arg[1] ? (void *)&inet : (void *)&local;
	socklen_t len = offsetof(struct sockaddr_un, sun_path) + strlen(word[1]);
	int fd = socket(address->sa_family, arg[2], 0), on = 1;

	snprintf(local.sun_path, sizeof(local.sun_path), "%s", word[1]);
	if (*word[1] == '@')
		*local.sun_path = 0;
	if (keep(0, fd))
		return -1;
	if (arg[1]) {
		len = sizeof(inet);
		if (setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)) ||
		    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on)))
			return -1;
	}
	if (!is_server)
		return connect(fd, address, len);
	return bind(fd, address, len) ?: arg[2] == SOCK_DGRAM ? 0 : listen(fd, 64);
}

CALL(listen, open_socket(true))
CALL(connect, open_socket(false))

// A message is one byte, the sender's name for the descriptor that comes with it.
static long pass(bool is_sender)
{
	_Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))] = {};
	unsigned char name = arg[1];
	struct iovec data = { &name, 1 };
	struct msghdr message = { NULL, 0, &data, 1, control, sizeof(control) };
	struct cmsghdr *rights = (void *)control;
	int fd = FD(1);
	long len;

	if (is_sender) {
		*rights = (struct cmsghdr){ CMSG_LEN(sizeof(fd)), SOL_SOCKET, SCM_RIGHTS };
		memcpy(CMSG_DATA(rights), &fd, sizeof(fd));
		return sendmsg(FD(0), &message, 0);
	}
	len = recvmsg(FD(0), &message, arg[2]);
	if (len > 0 && message.msg_flags & MSG_CTRUNC)
		tell(" MSG_CTRUNC");
	if (len > 0 && message.msg_controllen) {
		memcpy(&fd, CMSG_DATA(rights), sizeof(fd));
		keep(1, fd);
		tell(" f%d", name);
	}
	return len;
}

CALL(send, pass(true))
CALL(receive, pass(false))

static long do_epoll_ctl(void)
{
	struct epoll_event event = { EPOLLIN, { .u64 = arg[1] } };

	return epoll_ctl(FD(0), arg[2], FD(1), &event);
}

static long do_epoll_wait(void)
{
	struct epoll_event events[NAMES];
	int count = epoll_wait(FD(0), events, NAMES, 0);

	for (unsigned int name = 0; name < NAMES; name++)
		for (int i = 0; i < count; i++)
			if (events[i].data.u64 == name)
				tell(" f%u=%x", name, events[i].events);
	return count;
}

// A timer for second 1 after the boot expires as soon as it can, and this waits for that.
static long do_arm(void)
{
	struct itimerspec time = { .it_value = { arg[1] } };
	struct pollfd it = { FD(0), POLLIN };

	if (timerfd_settime(it.fd, TFD_TIMER_ABSTIME, &time, NULL))
		return -1;
	return arg[1] == 1 ? TEMP_FAILURE_RETRY(poll(&it, 1, -1)) : 0;
}

static long do_is_armed(void)
{
	struct itimerspec time;

	return timerfd_gettime(FD(0), &time) ?: time.it_value.tv_sec > 0;
}

static long map(int i, int fd, int flags)
{
	void *at = mmap(NULL, MAP_LEN, arg[i + 1], arg[i + 2] | flags, fd, 0);

	if (at == MAP_FAILED)
		return -1;
	MAP(i) = at;
	return 0;
}

CALL(mmap, map(1, FD(0), 0))
CALL(anonymous, map(0, -1, MAP_ANONYMOUS))

static long do_munmap(void)
{
	char *at = MAP(0);

	MAP(0) = NULL;
	return munmap(at, MAP_LEN);
}
