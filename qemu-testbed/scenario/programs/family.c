// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// family ORDERS REPLIES job|plain: a member of the families of scenario/family. It makes one call
// for each line "SERIAL READY NAME WORD..." of the named pipe ORDERS, answers "SERIAL SLOT RESULT"
// on the named pipe REPLIES, and exits at the end of its orders. SLOT is its node after the call.
//
// Descriptors and mappings are named by their index in a table. No call blocks: one that could
// polls first, and is made only if that gives READY, or if READY is negative.
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/capability.h>
#include <linux/futex.h>
#include <linux/kcmp.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <spawn.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sem.h>
#include <sys/sendfile.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <termios.h>
#include <time.h>
#include <unistd.h>

#define COUNT(array) (sizeof(array) / sizeof(*(array)))
#define NAMES 256
#define WORDS 12
#define MAP_LEN (3 * 4096)
// A result that is not a number, and is in `detail` alone.
#define TOLD (-2)

// What a member keeps across an exec.
static struct {
	signed char fds[NAMES];
	int orders, replies;
	bool is_in_job;
	long serial;
	// Only real-time signals can be counted, because others merge.
	volatile int queued, parent_deaths, broken_pipes, hangups;
	// The errno that has ended a further thread. It spoils the results of later calls.
	volatile int thread_error;
} self;

static char *maps[NAMES], *program, detail[200], buffer[70000];
static sigjmp_buf fault;
static volatile bool may_fault;

// The arguments of the current call, as words and as numbers.
static char **word;
static long *arg;

#define FD(i) self.fds[arg[i] % NAMES]
#define MAP(i) maps[arg[i] % NAMES]

static long run(char **words, long *numbers, int ready);

__attribute__((format(printf, 1, 2))) static long tell(const char *format, ...)
{
	size_t used = strlen(detail);
	va_list all;

	va_start(all, format);
	vsnprintf(detail + used, sizeof(detail) - used, format, all);
	va_end(all);
	return TOLD;
}

static void reply(const char *result)
{
	int fd = self.is_in_job ? open("/proc/sys/holon/slot", O_RDONLY) : -1;
	char slot[8] = "";

	if (fd >= 0 && (read(fd, slot, sizeof(slot) - 1) < 0 || close(fd)))
		_exit(1);
	dprintf(self.replies, "%ld %d %s\n", self.serial, atoi(slot), result);
}

static void describe(long result, char *text, size_t len)
{
	if (result == TOLD)
		snprintf(text, len, "%s", detail + (*detail == ' '));
	else if (result < 0)
		snprintf(text, len, "%s%s", strerrorname_np(errno), detail);
	else
		snprintf(text, len, "%ld%s", result, detail);
}

#include "family_calls.h"

static void mask(int how)
{
	sigset_t all;

	sigfillset(&all);
	sigprocmask(how, &all, NULL);
}

// Keeps making short-lived files in memory, as the worker of a data loader does, so that moves and
// returns meet a process that is changing.
static void *churn(void *directory)
{
	for (;; usleep(100000)) {
		int fd = open(directory, O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
		char *at = fd < 0 || ftruncate(fd, MAP_LEN) ? MAP_FAILED :
			   mmap(NULL, MAP_LEN, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);

		if (at == MAP_FAILED || (memset(at, 1, MAP_LEN), usleep(100000)) ||
		    munmap(at, MAP_LEN) || close(fd)) {
			self.thread_error = errno;
			return NULL;
		}
	}
}

static void *idle(void *unused)
{
	for (;;)
		pause();
	return unused;
}

static long do_thread(void)
{
	pthread_t thread;

	mask(SIG_BLOCK);
	errno = pthread_create(&thread, NULL, *word[0] ? churn : idle, strdup(word[0]));
	mask(SIG_UNBLOCK);
	return errno ? -1 : 0;
}

// Makes a new process a member with its own orders.
static void join(const char *orders)
{
	char hello[32];

	close(self.orders);
	self.orders = open(orders, O_RDONLY);
	self.queued = self.parent_deaths = self.broken_pipes = self.hangups = 0;
	sprintf(hello, "hello %d", getpid());
	reply(hello);
}

// The command line that continues this member, or begins one with other orders.
static char **command(char *orders)
{
	static char state[2 * sizeof(self) + 1], *words[4];

	for (size_t i = 0; i < sizeof(self); i++) {
		state[2 * i] = 'a' + ((unsigned char *)&self)[i] / 16;
		state[2 * i + 1] = 'a' + ((unsigned char *)&self)[i] % 16;
	}
	return memcpy(words, (char *[]){ program, orders, state, NULL }, sizeof(words));
}

static long born(pid_t child)
{
	mask(SIG_UNBLOCK);
	return child < 0 ? -1 : tell(" child=#%d", child);
}

static void serve(void);

static long do_fork(void)
{
	pid_t child;

	mask(SIG_BLOCK);
	child = fork();
	if (!child) {
		join(word[0]);
		serve();
	}
	return born(child);
}

static long do_spawn(void)
{
	posix_spawnattr_t how;
	pid_t child;

	posix_spawnattr_init(&how);
	posix_spawnattr_setflags(&how, arg[1]);
	mask(SIG_BLOCK);
	errno = posix_spawn(&child, program, NULL, &how, command(word[0]), environ);
	return born(errno ? -1 : child);
}

// The child makes the call in the remaining arguments before its exec.
static long do_vfork(void)
{
	static signed char fds[NAMES];
	static char *orders, result[sizeof(detail) + 32];
	pid_t child;

	memcpy(fds, self.fds, NAMES);
	orders = word[0];
	mask(SIG_BLOCK);
	child = vfork();
	if (!child) {
		describe(run(word + 1, arg + 1, -1), result, sizeof(result));
		execv(program, command(orders));
		_exit(errno);
	}
	memcpy(self.fds, fds, NAMES);
	*detail = 0;
	tell(" %s", result);
	return born(child);
}

static long do_exec(void)
{
	mask(SIG_BLOCK);
	execv(program, command("-"));
	return born(-1);
}

static long do_exit(void)
{
	_exit(arg[0]);
}

static long do_wait(void)
{
	int status;
	pid_t child = waitpid(arg[0], &status, WNOHANG);

	return child > 0 ? tell("status=%x", status) : child;
}

// Stops a child, and continues it once it has stopped.
static long do_suspend(void)
{
	siginfo_t info;

	if (waitid(P_PID, arg[0], &info, WEXITED | WNOHANG | WNOWAIT) || kill(arg[0], SIGSTOP) ||
	    waitid(P_PID, arg[0], &info, WSTOPPED) || kill(arg[0], SIGCONT))
		return -1;
	return waitid(P_PID, arg[0], &info, WCONTINUED);
}

static long do_end(void)
{
	while (wait(NULL) > 0)
		;
	return errno == ECHILD ? 0 : -1;
}

#define IS(name, ...) { #name, do_##name, __VA_ARGS__ }

static const struct call {
	const char *name;
	long (*make)(void);
	// Which of the first arguments must name a descriptor (f) or a mapping (m).
	const char *needs;
	// What it waits for on its first descriptor.
	short events;
} calls[] = {
	IS(open, ""), IS(openat, "f"), IS(reopen, "f"), IS(unlink, ""), IS(rename, ""),
	IS(mkdir, ""), IS(rmdir, ""), IS(mkfifo, ""), IS(fchdir, "f"), IS(list, "f"),
	IS(memfd, ""), IS(eventfd, ""), IS(epoll, ""), IS(timerfd, ""), IS(pidfd, ""),
	IS(signalfd, ""), IS(inotify, ""), IS(watch, "f"), IS(pipe, ""), IS(pair, ""), IS(pty, ""),
	IS(dup, "f"), IS(close, "f"), IS(stat, "f"), IS(fcntl, "f"), IS(chmod, "f"),
	IS(read, "f", POLLIN), IS(write, "f", POLLOUT), IS(add, "f", POLLOUT),
	IS(poll, "f", POLLIN | POLLOUT), IS(pread, "f"), IS(pwrite, "f"), IS(seek, "f"),
	IS(truncate, "f"), IS(allocate, "f"), IS(fsync, "f"), IS(flock, "f"), IS(lock, "f"),
	IS(sendfile, "ff", POLLOUT), IS(splice, "ff", POLLIN), IS(tee, "ff", POLLIN),
	IS(vmsplice, "f", POLLOUT),
	IS(listen, ""), IS(connect, ""), IS(accept, "f", POLLIN), IS(shutdown, "f"),
	IS(send, "ff", POLLOUT), IS(receive, "f", POLLIN),
	IS(epoll_ctl, "ff"), IS(epoll_wait, "f"), IS(arm, "f"), IS(is_armed, "f"),
	IS(control, "f"), IS(pidfd_kill, "f", POLLOUT),
	IS(mmap, "f"), IS(anonymous, ""), IS(munmap, "m"), IS(load, "m"), IS(store, "m"),
	IS(increment, "m"), IS(copy_in, "m"), IS(copy_out, "m"), IS(wake, "m"), IS(msync, "m"),
	IS(read_into, "fm", POLLIN), IS(write_from, "fm", POLLOUT), IS(mprotect, "m"),
	IS(madvise, "m"),
	IS(fork, ""), IS(spawn, ""), IS(vfork, ""), IS(exec, ""), IS(exit, ""), IS(thread, ""),
	IS(wait, ""), IS(suspend, ""), IS(end, ""), IS(kill, ""), IS(killpg, ""), IS(sigqueue, ""),
	IS(signals, ""), IS(setsid, ""), IS(setpgid, ""), IS(ids, ""), IS(ids_of, ""),
	IS(prctl, ""), IS(priority, ""), IS(semget, ""), IS(capget, ""), IS(cpu_clock, ""),
	IS(spin, ""), IS(kcmp, ""), IS(getfd, "ff"), IS(wait_group, ""), IS(waitid_group, ""),
};

static long run(char **words, long *numbers, int ready)
{
	const struct call *call = calls;
	int signo;

	while (strcmp(call->name, *words))
		if (++call == calls + COUNT(calls))
			abort();
	word = words + 1;
	arg = numbers + 1;
	for (int i = 0; call->needs[i]; i++)
		if (call->needs[i] == 'f' ? FD(i) < 0 : !MAP(i))
			return tell("void");
	if (call->events) {
		struct pollfd it = { FD(0), call->events | POLLRDHUP };

		if (TEMP_FAILURE_RETRY(poll(&it, 1, 0)) < 0)
			return -1;
		tell(" ready=%d", it.revents);
		if (ready >= 0 && it.revents != ready)
			return tell(" unready");
		if (!(it.revents & ~POLLRDHUP) && call->make != do_pidfd_kill &&
		    !(fcntl(it.fd, F_GETFL) & O_NONBLOCK))
			return tell(" would-block");
	}
	if (*call->needs != 'm')
		return call->make();
	if ((signo = sigsetjmp(fault, 0)))
		return tell("SIG%s", sigabbrev_np(signo));
	may_fault = true;
	return call->make();
}

static void serve(void)
{
	char line[512], *words[WORDS], result[sizeof(detail) + 32];
	long numbers[WORDS], len;

	mask(SIG_UNBLOCK);
	while ((len = read(self.orders, line, sizeof(line) - 1)) > 0) {
		line[len] = 0;
		for (int i = 0; i < WORDS; i++) {
			words[i] = strtok(i ? NULL : line, " \n") ?: "";
			numbers[i] = atol(words[i]);
		}
		self.serial = numbers[0];
		*detail = 0;
		describe(run(words + 2, numbers + 2, numbers[1]), result, sizeof(result));
		may_fault = false;
		if (self.thread_error && !strstr(result, "child="))
			sprintf(result, "%s in a thread", strerrorname_np(self.thread_error));
		reply(result);
	}
	_exit(len ? errno : 0);
}

static void on_signal(int signo)
{
	if (signo == SIGRTMIN)
		self.queued++;
	else if (signo == SIGRTMIN + 1)
		self.parent_deaths++;
	else if (signo == SIGPIPE)
		self.broken_pipes = 1;
	else if (signo == SIGHUP)
		self.hangups = 1;
	else if (may_fault)
		siglongjmp(fault, signo);
	else
		signal(signo, SIG_DFL), raise(signo);
}

int main(int argc, char **argv)
{
	const int caught[] = { SIGRTMIN, SIGRTMIN + 1, SIGPIPE, SIGHUP, SIGBUS, SIGSEGV };

	program = argv[0];
	for (size_t i = 0; i < COUNT(caught); i++) {
		bool is_fault = caught[i] == SIGBUS || caught[i] == SIGSEGV;
		struct sigaction action = { .sa_handler = on_signal };

		action.sa_flags = is_fault ? SA_NODEFER : SA_RESTART;
		sigaction(caught[i], &action, NULL);
	}
	signal(SIGTTIN, SIG_IGN);
	signal(SIGTTOU, SIG_IGN);
	if (argc == 4) {
		memset(self.fds, -1, NAMES);
		self.orders = -1;
		self.is_in_job = !strcmp(argv[3], "job");
		self.replies = open(argv[2], O_WRONLY);
	} else if (argc == 3) {
		for (size_t i = 0; i < sizeof(self); i++)
			((char *)&self)[i] = (argv[2][2 * i] - 'a') * 16 + argv[2][2 * i + 1] - 'a';
		for (int i = 0; i < NAMES; i++)
			if (self.fds[i] >= 0 && fcntl(self.fds[i], F_GETFD) < 0)
				self.fds[i] = -1;
	} else {
		return dprintf(2, "usage: family ORDERS REPLIES job|plain\n"), 2;
	}
	if (strcmp(argv[1], "-"))
		join(argv[1]);
	else
		reply("0");
	serve();
}
