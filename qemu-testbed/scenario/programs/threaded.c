// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// Threads over moves: see suite.h.
#include "suite.h"

#include <fenv.h>
#include <linux/capability.h>
#include <poll.h>
#include <sched.h>
#include <semaphore.h>
#include <stdint.h>
#include <sys/stat.h>
#include <sys/select.h>

static pthread_t all[4095];
static sem_t begun, over;
static volatile bool is_over;
static int ends[2];
static __thread long mine;

// Each posts "begun" when it is about to wait: for "over", "is_over" or the pipe.
static void with_threads(int count, void *(*run)(void *))
{
	pthread_attr_t small;

	is_over = false;
	MUST(!sem_init(&begun, 0, 0) && !sem_init(&over, 0, 0) && !pipe(ends));
	MUST(!pthread_attr_init(&small) && !pthread_attr_setstacksize(&small, 16 * PAGE));
	for (long i = 0; i < count; i++)
		MUST(!pthread_create(&all[i], &small, run, (void *)i) && !sem_wait(&begun));
	rest();
	is_over = true;
	MUST(!close(ends[1]));
	for (int i = 0; i < count; i++)
		MUST(!sem_post(&over));
	for (int i = 0; i < count; i++)
		MUST(!pthread_join(all[i], NULL));
	MUST(!close(ends[0]));
}

struct about {
	long id, local, nice, io_class, rounding, robust_list;
	uid_t users[3];
	struct __user_cap_data_struct rights[2];
	char name[16];
	sigset_t mask;
	stack_t stack;
	cpu_set_t processors;
};

static void ask(struct about *is)
{
	struct __user_cap_header_struct version = { _LINUX_CAPABILITY_VERSION_3, 0 };
	size_t len;

	memset(is, 0, sizeof(*is));
	is->id = gettid();
	is->local = mine;
	is->nice = getpriority(PRIO_PROCESS, 0);
	is->io_class = syscall(SYS_ioprio_get, 1, 0);
	is->rounding = fegetround();
	MUST(!syscall(SYS_get_robust_list, 0, &is->robust_list, &len));
	MUST(!getresuid(is->users, is->users + 1, is->users + 2));
	MUST(!syscall(SYS_capget, &version, is->rights) && !prctl(PR_GET_NAME, is->name));
	MUST(!pthread_sigmask(0, NULL, &is->mask) && !sigaltstack(NULL, &is->stack));
	MUST(!sched_getaffinity(0, sizeof(is->processors), &is->processors));
}

static void bind_to(int processor)
{
	cpu_set_t set = {};

	CPU_SET(processor, &set);
	// libc reads that from the thread's rseq area.
	MUST(!sched_setaffinity(0, sizeof(set), &set) && sched_getcpu() == processor);
}

static void *be_oneself(void *given)
{
	const int n = mine = (long)given;
	char name[] = { 'a' + n, 0 }, room[4 * PAGE];
	struct about before, after;
	long used;

	MUST(!prctl(PR_SET_NAME, name) && !setpriority(PRIO_PROCESS, 0, n));
	MUST(!syscall(SYS_ioprio_set, 1, 0, 2 << 13 | n) && !fesetround(n % 4 * FE_DOWNWARD));
	MUST(!sigaltstack(&(stack_t){ room, 0, sizeof(room) }, NULL));
	if (n < 2)
		bind_to(n);
	block(SIGRTMIN + n);
	MUST(!pthread_sigqueue(pthread_self(), SIGRTMIN + n, (union sigval){ .sival_int = n + 1 }));
	ask(&before);
	burn(is_busy ? MS : 50 * MS);
	used = now(CLOCK_THREAD_CPUTIME_ID);
	MUST(!sem_post(&begun) && !sem_wait(&over));
	ask(&after);
	MUST(!memcmp(&before, &after, sizeof(after)) && now(CLOCK_THREAD_CPUTIME_ID) >= used);
	MUST(take(SIGRTMIN + n, 0).si_int == n + 1 && !take(SIGRTMIN + n, 0).si_signo);
	bind_to(0);
	bind_to(1);
	return NULL;
}

static void selves(void)
{
	with_threads(8, be_oneself);
}

static void *wait_somehow(void *given)
{
	struct timespec far = span(now(CLOCK_MONOTONIC) + 900 * SECOND);
	struct pollfd end = { .fd = ends[0], .events = POLLIN };
	const long how = (long)given;
	fd_set set = {};
	char byte;

	FD_SET(ends[0], &set);
	MUST(!sem_post(&begun));
	MUST(how != 0 || !read(ends[0], &byte, 1));
	MUST(how != 1 || poll(&end, 1, 900000) == 1);
	MUST(how != 2 || select(ends[0] + 1, &set, NULL, NULL, &(struct timeval){ 900, 0 }) == 1);
	MUST(how != 3 || !sem_clockwait(&over, CLOCK_MONOTONIC, &far));
	while (how == 4 && !is_over)
		MUST(!take(SIGUSR1, 300 * MS).si_signo);
	while (how == 5 && !is_over) {
		long began = now(CLOCK_MONOTONIC);

		MUST(!usleep(300000) && now(CLOCK_MONOTONIC) - began >= 300 * MS);
	}
	MUST(is_over);
	return NULL;
}

static void waits(void)
{
	with_threads(6, wait_somehow);
}

static pthread_mutex_t robust, inheriting, plain = PTHREAD_MUTEX_INITIALIZER;

static void *lock_somehow(void *given)
{
	const long how = (long)given;

	if (how == 0) {
		MUST(!pthread_mutex_lock(&robust) && !pthread_mutex_lock(&inheriting));
		MUST(!sem_post(&begun) && !sem_wait(&over) && !pthread_mutex_unlock(&inheriting));
	} else if (how == 1) {
		MUST(!sem_post(&begun) && pthread_mutex_lock(&robust) == EOWNERDEAD && is_over);
		MUST(!pthread_mutex_consistent(&robust) && !pthread_mutex_unlock(&robust));
	} else {
		MUST(!sem_post(&begun) && !pthread_mutex_lock(&inheriting) && is_over);
		MUST(!pthread_mutex_unlock(&inheriting));
	}
	return NULL;
}

static void mutexes(void)
{
	pthread_mutexattr_t one = {}, other = {};

	MUST(!pthread_mutexattr_setrobust(&one, PTHREAD_MUTEX_ROBUST));
	MUST(!pthread_mutexattr_setprotocol(&other, PTHREAD_PRIO_INHERIT));
	MUST(!pthread_mutex_init(&robust, &one) && !pthread_mutex_init(&inheriting, &other));
	with_threads(4, lock_somehow);
}

static long together;
static _Atomic long apart;

static void *count_up(void *given)
{
	double own = 0;

	MUST(!sem_post(&begun));
	for (; !is_over; own++) {
		MUST(!pthread_mutex_lock(&plain));
		together++;
		MUST(!pthread_mutex_unlock(&plain));
	}
	apart += (long)own;
	return given;
}

static void counts(void)
{
	with_threads(2, count_up);
	MUST(together == apart);
}

static void *just_wait(void *given)
{
	mine = gettid();
	MUST(!sem_post(&begun) && !sem_wait(&over) && mine == gettid());
	return given;
}

static void many(void)
{
	with_threads(63, just_wait);
}

static void most(void)
{
	with_threads(COUNT(all), just_wait);
}

static void tick(union sigval given)
{
	MUST(!sem_post(given.sival_ptr));
}

// libc's own signal, which is always overdue after a stop.
static void ticks(void)
{
	struct sigevent event = { .sigev_notify = SIGEV_THREAD, .sigev_notify_function = tick,
				  .sigev_value.sival_ptr = &over };
	struct itimerspec often = { span(30 * MS), span(30 * MS) };
	timer_t timer;

	MUST(!timer_create(CLOCK_MONOTONIC, &event, &timer));
	MUST(!timer_settime(timer, 0, &often, NULL));
	rest();
	while (!sem_trywait(&over))
		;
	MUST(!sem_wait(&over) && !timer_delete(timer));
}

static void *execute(void *given)
{
	rest();
	MUST(!execl("/proc/self/exe", "threaded", "exec", is_busy ? "busy" : NULL, NULL));
	return given;
}

static void exec(void)
{
	if (access("go", F_OK))
		MUST(!pthread_create(all, NULL, execute, NULL) && !pause());
}

static void *spawn_slowly(void *given)
{
	MUST(!sem_post(&begun));
	if (!vfork()) {
		while (!is_over)
			usleep(100000);
		_exit(0);
	}
	return given;
}

// Not to be stopped.
static void stuck(void)
{
	with_threads(1, spawn_slowly);
}

static void deny(uint64_t accesses)
{
	const int create_ruleset = 444, restrict_self = 446;
	int ruleset = syscall(create_ruleset, &accesses, sizeof(accesses), 0);

	MUST(ruleset >= 0 && !prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
	MUST(!syscall(restrict_self, ruleset, 0) && !close(ruleset));
}

static void *try_sandbox(void *after)
{
	int dir;

	pthread_barrier_wait(after);
	MUST(open("out", O_RDONLY) < 0 && errno == EACCES);
	MUST(mkdir("new", 0700) && errno == EACCES);
	MUST((dir = open(".", O_RDONLY)) >= 0 && !close(dir));
	return NULL;
}

// Two layers, as xz has them. In the second nothing can be executed, as a surrogate must.
static void sandbox(void)
{
	const uint64_t execute = 1 << 0, read_file = 1 << 2, make_dir = 1 << 7;
	static bool is_made;
	pthread_barrier_t rested;
	pthread_t other;
	int next_fd;

	if (!is_made) {
		deny(make_dir);
		deny(execute | read_file);
	}
	is_made = true;
	MUST(!close(next_fd = dup(1)) && !pthread_barrier_init(&rested, NULL, 2));
	MUST(!pthread_create(&other, NULL, try_sandbox, &rested));
	rest();
	MUST(dup(1) == next_fd && dup(1) == next_fd + 1 && !close(next_fd) && !close(next_fd + 1));
	try_sandbox(&rested);
	MUST(!pthread_join(other, NULL));
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "selves", selves },
		{ "waits", waits },
		{ "mutexes", mutexes },
		{ "counts", counts },
		{ "many", many },
		{ "most", most },
		{ "ticks", ticks },
		{ "sandbox", sandbox },
		{ "exec", exec },
		{ "stuck", stuck },
	};

	(void)argc;
	return suite(tests, COUNT(tests), argv);
}
