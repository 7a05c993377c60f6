// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// vforked CASE: the child of a vfork makes a call that needs the home before its exec. Prints what
// the parent sees afterwards, which must not depend on where the program has started.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/sched.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

// The child writes these in its parent's memory.
static volatile int error, steps, handled_at;
static volatile pid_t child;
static sem_t asked, answered;
static char stack[1 << 16] __attribute__((aligned(16)));

static void need_home(void)
{
	syscall(SYS_mq_unlink, "missing");
	error = errno;
	steps++;
}

static int run_true(void *unused)
{
	(void)unused;
	need_home();
	execl("/bin/true", "true", NULL);
	_exit(1);
}

static void report(pid_t pid)
{
	int seen = steps, status = -1;

	waitpid(pid, &status, 0);
	printf("error %d, steps %d, status %#x\n", error, seen, status);
}

static void *in_vfork(void *body)
{
	pid_t pid = vfork();

	if (!pid) {
		child = getpid();
		((void (*)(void))body)();
		_exit(7);
	}
	report(pid);
	return NULL;
}

static void beside(void (*body)(void), void (*own)(void))
{
	pthread_t thread;

	pthread_create(&thread, NULL, in_vfork, body);
	own();
	pthread_join(thread, NULL);
}

// After the return, the parent's other thread runs, and both still use the same futexes.
static void ask(void)
{
	need_home();
	sem_post(&asked);
	sem_wait(&answered);
	steps++;
}

static void answer(void)
{
	sem_wait(&asked);
	steps += 10;
	sem_post(&answered);
}

// The kill comes as soon as the child waits for its return, or else after the call.
static void wait_for_kill(void)
{
	sem_post(&asked);
	syscall(SYS_mq_unlink, "missing");
	for (;;)
		pause();
}

static void kill_child(void)
{
	char path[32], call[8] = "";

	sem_wait(&asked);
	snprintf(path, sizeof(path), "/proc/%d/syscall", child);
	while (atoi(call) != -1 && atoi(call) != SYS_pause) {
		int fd = open(path, O_RDONLY);

		if (read(fd, call, sizeof(call) - 1) < 0)
			break;
		close(fd);
	}
	kill(child, SIGKILL);
}

// Each freeze finds another umask, so the tree is thawed and the restore is discarded.
static void keep_changing(void)
{
	for (mode_t mask = 0; !steps; usleep(1000))
		umask(mask++ & 0777);
}

static void on_signal(int signo)
{
	(void)signo;
	handled_at = steps;
}

// The handler must not run before the child is done.
static void signal_parent(void)
{
	kill(getppid(), SIGUSR1);
	need_home();
	sched_yield();
	steps++;
}

static void nest(void)
{
	pid_t pid = vfork();

	if (!pid)
		run_true(NULL);
	waitpid(pid, NULL, 0);
	steps++;
}

// The child creates a terminal, and reports the failure of its exec through the shared memory.
static void spawn(void)
{
	char *arguments[] = { "missing", NULL };
	posix_spawn_file_actions_t actions;
	pid_t pid;

	posix_spawn_file_actions_init(&actions);
	posix_spawn_file_actions_addopen(&actions, 9, "/dev/ptmx", O_RDWR | O_NOCTTY, 0);
	printf("spawn %d\n", posix_spawn(&pid, "/missing", &actions, NULL, arguments, environ));
}

static void with_pidfd(int flags)
{
	siginfo_t info = { 0 };
	int pidfd = -1;
	pid_t pid = clone(run_true, stack + sizeof(stack), flags | CLONE_PIDFD, NULL, &pidfd);

	waitid(P_PIDFD, pidfd, &info, WEXITED | WNOWAIT);
	printf("pidfd %d, ", info.si_pid == pid);
	report(pid);
}

static int only_exit(void *unused)
{
	(void)unused;
	need_home();
	_exit(0);
}

// A plain wait ignores a child that raises another signal than SIGCHLD.
static void with_exit_signal(void)
{
	pid_t pid;

	signal(SIGUSR1, on_signal);
	pid = clone(only_exit, stack + sizeof(stack), CLONE_VM | CLONE_VFORK | SIGUSR1, NULL);
	printf("plain %d, ", waitpid(pid, NULL, 0) == pid);
	printf("all %d, ", waitpid(pid, NULL, __WALL) == pid);
	printf("error %d, handled at %d\n", error, handled_at);
}

// Without CLONE_VM, the parent waits all the same, so it finds what the child has written.
static void unshared(void)
{
	struct clone_args args = { .flags = CLONE_VFORK, .exit_signal = SIGCHLD };
	int ends[2], seen = 0;
	pid_t pid;

	if (pipe2(ends, O_NONBLOCK))
		exit(1);
	pid = syscall(SYS_clone3, &args, sizeof(args));
	if (!pid) {
		need_home();
		_exit(write(ends[1], (int *)&error, sizeof(error)) < 0);
	}
	printf("read %zd, ", read(ends[0], &seen, sizeof(seen)));
	error = seen;
	report(pid);
}

int main(int argc, char **argv)
{
	const char *name = argc == 2 ? argv[1] : "";

	sem_init(&asked, 0, 0);
	sem_init(&answered, 0, 0);
	if (!strcmp(name, "threads")) {
		beside(ask, answer);
	} else if (!strcmp(name, "killed")) {
		beside(wait_for_kill, kill_child);
		need_home();
	} else if (!strcmp(name, "thawed")) {
		beside(need_home, keep_changing);
	} else if (!strcmp(name, "signal")) {
		signal(SIGUSR1, on_signal);
		in_vfork(signal_parent);
		printf("handled at %d\n", handled_at);
	} else if (!strcmp(name, "nested")) {
		in_vfork(nest);
	} else if (!strcmp(name, "spawn")) {
		spawn();
	} else if (!strcmp(name, "pidfd")) {
		with_pidfd(CLONE_VM | CLONE_VFORK | SIGCHLD);
	} else if (!strcmp(name, "files")) {
		with_pidfd(CLONE_VM | CLONE_VFORK | CLONE_FILES | SIGCHLD);
	} else if (!strcmp(name, "unshared")) {
		unshared();
	} else if (!strcmp(name, "exit")) {
		with_exit_signal();
	} else {
		return 2;
	}
	return 0;
}
