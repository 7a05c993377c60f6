// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// waiters: once there is a file "wait", threads wait on a semaphore that the process shares with
// its parent. They are released when there is a file "go".
#include "suite.h"

#include <semaphore.h>

// One such process is within a small home's limit of 128 waits for a user, and two are not.
#define THREADS 80

static sem_t *semaphore;

static void await_file(const char *name)
{
	while (access(name, F_OK))
		usleep(200000);
}

static void *take_one(void *unused)
{
	MUST(!sem_wait(semaphore));
	return NULL;
}

static void run_threads(void)
{
	pthread_t threads[THREADS];

	dprintf(1, "ready\n");
	await_file("wait");
	for (int i = 0; i < THREADS; i++)
		MUST(!pthread_create(&threads[i], NULL, take_one, NULL));
	for (int i = 0; i < THREADS; i++)
		MUST(!pthread_join(threads[i], NULL));
}

int main(void)
{
	int status;

	semaphore = pages(PAGE, MAP_SHARED);
	MUST(!sem_init(semaphore, 1, 0));
	if (!fork()) {
		run_threads();
		return 0;
	}
	await_file("go");
	for (int i = 0; i < THREADS; i++)
		MUST(!sem_post(semaphore));
	MUST(wait(&status) > 0 && status == 0);
	return dprintf(1, "ok\n") < 0;
}
