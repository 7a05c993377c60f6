// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// Process trees over moves: see suite.h.
#include "suite.h"

#include <semaphore.h>

static int gate[2];

// Returns when the child has done "first". That returns when the gate opens, with 0.
static pid_t child_after(void (*first)(void))
{
	int begun[2];
	char byte;
	pid_t pid;

	MUST((gate[1] || !pipe(gate)) && !pipe(begun) && (pid = fork()) >= 0);
	if (!pid && first)
		first();
	MUST(!close(begun[1]) && !read(begun[0], &byte, 1) && !close(begun[0]));
	MUST(pid || (!close(gate[1]) && !read(gate[0], &byte, 1)));
	return pid;
}

static void open_gate(void)
{
	MUST(!close(gate[0]) && !close(gate[1]));
	gate[1] = 0;
}

static int status_of(pid_t pid)
{
	int status;

	MUST(waitpid(pid, &status, 0) > 0);
	return status;
}

static void brood(int count)
{
	pid_t pids[count], parent = getpid();

	take(SIGCHLD, 0);
	for (int i = 0; i < count; i++)
		if (!(pids[i] = child_after(NULL)))
			_exit(getppid() == parent ? i : 99);
	rest();
	MUST(!waitpid(-1, NULL, WNOHANG) && !take(SIGCHLD, 0).si_signo);
	open_gate();
	for (int i = 0; i < count; i++)
		MUST(status_of(pids[i]) == W_EXITCODE(i, 0));
	MUST(wait(NULL) < 0 && take(SIGCHLD, 0).si_signo);
}

static void children(void)
{
	brood(3);
}

static void crowd(void)
{
	brood(31);
}

static void work_and_end(void)
{
	burn(30 * MS);
	_exit(7);
}

static void zombies(void)
{
	pid_t ended = child_after(work_and_end), killed = child_after(NULL);
	struct rusage used, before, after;
	siginfo_t info;
	int status;

	MUST(!kill(killed, SIGTERM) && !waitid(P_PID, killed, &info, WEXITED | WNOWAIT));
	MUST(!waitid(P_PID, ended, &info, WEXITED | WNOWAIT));
	take(SIGCHLD, 0);
	MUST(!getrusage(RUSAGE_CHILDREN, &before));
	rest();
	MUST(!getrusage(RUSAGE_CHILDREN, &after) && !take(SIGCHLD, 0).si_signo);
	MUST(!memcmp(&before, &after, 2 * sizeof(struct timeval)));
	MUST(wait4(ended, &status, WNOHANG, &used) == ended && status == W_EXITCODE(7, 0));
	MUST(used.ru_utime.tv_usec + used.ru_stime.tv_usec >= 29000);
	MUST(status_of(killed) == SIGTERM);
	open_gate();
}

static bool is_grandchild;

static void have_child(void)
{
	is_grandchild = !fork();
	MUST(!is_grandchild || !prctl(PR_SET_PDEATHSIG, SIGUSR1));
}

static void orphans(void)
{
	pid_t reaper = getpid(), middle;

	block(SIGUSR1);
	MUST(!prctl(PR_SET_CHILD_SUBREAPER, 1));
	if (!(middle = child_after(have_child))) {
		MUST(!is_grandchild || take(SIGUSR1, 60 * SECOND).si_signo);
		_exit(getppid() == reaper ? 3 + is_grandchild : 99);
	}
	rest();
	open_gate();
	MUST(status_of(middle) == W_EXITCODE(3, 0) && status_of(-1) == W_EXITCODE(4, 0));
}

static void lead_session(void)
{
	MUST(setsid() > 0);
}

static void lose_parent(void)
{
	if (fork())
		_exit(0);
}

static void lose_parent_and_group(void)
{
	lose_parent();
	lead_session();
}

static void orphan_after(void (*first)(void), bool is_in_group)
{
	int answer[2];
	char says = 0;
	pid_t parent;

	block(SIGUSR1);
	MUST(!pipe(answer));
	if (!(parent = child_after(first))) {
		says = getppid() == 1 && !!take(SIGUSR1, 0).si_signo == is_in_group;
		_exit(write(answer[1], &says, 1) != 1);
	}
	MUST(!close(answer[1]) && !status_of(parent));
	rest();
	MUST(!kill(0, SIGUSR1) && take(SIGUSR1, 0).si_signo && wait(NULL) < 0);
	open_gate();
	MUST(read(answer[0], &says, 1) == 1 && says && !close(answer[0]));
}

static void strays(void)
{
	orphan_after(lose_parent, true);
}

static void daemons(void)
{
	orphan_after(lose_parent_and_group, false);
}

static void groups(void)
{
	pid_t pids[4];

	block(SIGUSR1);
	block(SIGUSR2);
	for (int i = 0; i < COUNT(pids); i++)
		if (!(pids[i] = child_after(i == 3 ? lead_session : NULL)))
			_exit(take(SIGUSR1, 0).si_signo + take(SIGUSR2, 0).si_signo);
	MUST(!setpgid(pids[2], 0) && !setpgid(pids[1], pids[2]));
	rest();
	MUST(!setpgid(pids[0], getpgrp()));
	MUST(getsid(pids[3]) == pids[3] && getsid(pids[1]) == getsid(0));
	MUST(!kill(0, SIGUSR1) && !kill(-pids[2], SIGUSR2) && take(SIGUSR1, 0).si_signo);
	open_gate();
	for (int i = 0; i < COUNT(pids); i++)
		MUST(status_of(pids[i]) == W_EXITCODE(i == 3 ? 0 : i ? SIGUSR2 : SIGUSR1, 0));
}

static void positions(void)
{
	int fd = open("shared", O_RDWR | O_CREAT | O_TRUNC, 0600);
	char text[8] = {};

	if (!child_after(NULL))
		_exit(write(fd, "b", 1) != 1);
	MUST(write(fd, "a", 1) == 1);
	rest();
	open_gate();
	MUST(!status_of(-1) && write(fd, "c", 1) == 1 && pread(fd, text, 7, 0) == 3);
	MUST(!strcmp(text, "abc") && !close(fd));
}

// The writer waits at the full pipe, in the middle of one call.
static void pipes(void)
{
	static int sent[100000], got[COUNT(sent) + 1];
	size_t len = 0;
	int ends[2];

	for (int i = 0; i < COUNT(sent); i++)
		sent[i] = i;
	MUST(!pipe(ends) && fcntl(ends[0], F_SETPIPE_SZ, 32 * PAGE) > 0);
	if (!fork()) {
		FILE *out = fdopen(ends[1], "w");

		_exit(!fwrite(sent, sizeof(sent), 1, out) || fclose(out));
	}
	MUST(!close(ends[1]));
	rest();
	for (ssize_t n; (n = read(ends[0], (char *)got + len, sizeof(got) - len)); len += n)
		MUST(n > 0);
	MUST(len == sizeof(sent) && !memcmp(sent, got, len) && !status_of(-1));
	MUST(fcntl(ends[0], F_GETPIPE_SZ) == 32 * PAGE && !close(ends[0]));
}

static struct {
	sem_t ping, pong;
	long turns, page[256][PAGE / sizeof(long)];
} *board;
static long turns;

static void play(void)
{
	board->page[turns % 256][0] = turns;
	MUST(!sem_post(&board->ping) && !sem_wait(&board->pong) && board->turns == ++turns);
}

static void shared(void)
{
	pid_t pid;

	turns = 0;
	board = pages(sizeof(*board), MAP_SHARED);
	MUST(!sem_init(&board->ping, 1, 0) && !sem_init(&board->pong, 1, 0));
	for (pid = fork(); !pid; turns++) {
		MUST(!sem_wait(&board->ping) && board->page[turns % 256][0] == turns);
		MUST(board->turns++ == turns && !sem_post(&board->pong));
	}
	rest_with(play);
	play();
	MUST(!kill(pid, SIGKILL) && status_of(pid) == SIGKILL && !munmap(board, sizeof(*board)));
}

static void spawns(void)
{
	FILE *from = popen("echo $(/bin/echo a) | tr a b", "r");

	rest();
	MUST(from && fgetc(from) == 'b' && !pclose(from));
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "children", children },
		{ "crowd", crowd },
		{ "zombies", zombies },
		{ "orphans", orphans },
		{ "strays", strays },
		{ "daemons", daemons },
		{ "groups", groups },
		{ "positions", positions },
		{ "pipes", pipes },
		{ "shared", shared },
		{ "spawns", spawns },
	};

	(void)argc;
	return suite(tests, COUNT(tests), argv);
}
