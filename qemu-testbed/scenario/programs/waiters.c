// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// waiters: once there is a file "wait", threads wait on a futex that the process shares with its
// parent. They are released when there is a file "go". Only the parent accesses the word, because a
// burst of accesses would take the process home.
#include "suite.h"

#include <linux/futex.h>

// One such process is within a small home's limit of 128 waits for a user, and two are not.
#define THREADS 80

static int *word;

static void await_file(const char *name)
{
	while (access(name, F_OK))
		usleep(200000);
}

static void *await_word(void *unused)
{
	while (!syscall(SYS_futex, word, FUTEX_WAIT, 0, NULL))
		;
	MUST(errno == EAGAIN);
	return NULL;
}

static void run_threads(void)
{
	pthread_t threads[THREADS];

	dprintf(1, "ready\n");
	await_file("wait");
	for (int i = 0; i < THREADS; i++)
		MUST(!pthread_create(&threads[i], NULL, await_word, NULL));
	for (int i = 0; i < THREADS; i++)
		MUST(!pthread_join(threads[i], NULL));
}

int main(void)
{
	int status;

	word = pages(PAGE, MAP_SHARED);
	if (!fork()) {
		run_threads();
		return 0;
	}
	await_file("go");
	*word = 1;
	MUST(syscall(SYS_futex, word, FUTEX_WAKE, THREADS) >= 0);
	MUST(wait(&status) > 0 && status == 0);
	return dprintf(1, "ok\n") < 0;
}
