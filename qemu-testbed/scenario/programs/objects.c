// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// Clocks, timers and memory of one process over moves: see suite.h.
#include "suite.h"

#include <linux/membarrier.h>
#include <sys/time.h>

static void read_clocks(void)
{
	static const clockid_t ids[] = { CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_PROCESS_CPUTIME_ID,
					 CLOCK_THREAD_CPUTIME_ID };
	static long last[COUNT(ids)];
	static struct rusage before;
	struct timespec until = span(now(CLOCK_MONOTONIC) + 100 * MS);
	struct rusage used;

	MUST(!clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL));
	for (int i = 0; i < COUNT(ids); i++) {
		long is = now(ids[i]);

		MUST(is >= last[i] && (!last[i] || is < last[i] + 20 * SECOND));
		last[i] = is;
	}
	MUST(!getrusage(RUSAGE_SELF, &used));
	MUST(!timercmp(&used.ru_utime, &before.ru_utime, <));
	MUST(!timercmp(&used.ru_stime, &before.ru_stime, <));
	before = used;
}

static void clocks(void)
{
	burn(is_busy ? 10 * MS : SECOND);
	read_clocks();
	rest_with(read_clocks);
	read_clocks();
}

static timer_t arm(clockid_t clock, int signo, long value_ns, long interval_ns)
{
	struct sigevent event = { .sigev_signo = signo, .sigev_value.sival_int = signo + 100 };
	struct itimerspec setting = { span(interval_ns), span(value_ns) };
	timer_t timer;

	block(signo);
	MUST(!timer_create(clock, &event, &timer) && !timer_settime(timer, 0, &setting, NULL));
	return timer;
}

static void timers(void)
{
	static const clockid_t ids[] = { CLOCK_MONOTONIC, CLOCK_REALTIME, CLOCK_BOOTTIME,
					 CLOCK_PROCESS_CPUTIME_ID, CLOCK_THREAD_CPUTIME_ID };
	const long hour = 3600 * SECOND, before = now(CLOCK_MONOTONIC);
	timer_t ticks = arm(CLOCK_MONOTONIC, SIGRTMIN, MS, MS), far[COUNT(ids)];
	long after = now(CLOCK_MONOTONIC), least;
	timer_t once = arm(CLOCK_MONOTONIC, SIGRTMIN + 1, MS, 0);
	struct itimerspec left;
	siginfo_t info;

	MUST(!timer_delete(arm(CLOCK_MONOTONIC, SIGUSR1, 0, 0)));
	for (int i = 0; i < COUNT(ids); i++)
		far[i] = arm(ids[i], SIGUSR1, hour, 7 * SECOND);
	rest();
	least = now(CLOCK_MONOTONIC) - after;
	info = take(SIGRTMIN, SECOND);
	MUST(info.si_code == SI_TIMER && info.si_int == SIGRTMIN + 100);
	MUST(info.si_overrun + 1 >= least / MS && timer_getoverrun(ticks) == info.si_overrun);
	MUST(info.si_overrun <= (now(CLOCK_MONOTONIC) - before) / MS);
	MUST(take(SIGRTMIN + 1, SECOND).si_signo && !take(SIGRTMIN + 1, 0).si_signo);
	for (int i = 0; i < COUNT(ids); i++) {
		MUST(!timer_gettime(far[i], &left) && left.it_interval.tv_sec == 7);
		MUST(left.it_value.tv_sec <= 3600 && !timer_delete(far[i]));
		MUST((left.it_value.tv_sec + 1) * SECOND >= hour - (now(CLOCK_MONOTONIC) - before));
	}
	MUST(!take(SIGUSR1, 0).si_signo && !timer_delete(ticks) && !timer_delete(once));
}

// The nodes' times of day differ, which a span on that clock does not notice.
static void spans(void)
{
	const long before = now(CLOCK_MONOTONIC), at = before + 3600 * SECOND;
	timer_t ticks = arm(CLOCK_REALTIME, SIGRTMIN, MS, MS), mute;
	const long after = now(CLOCK_MONOTONIC);
	timer_t used = arm(CLOCK_PROCESS_CPUTIME_ID, SIGUSR1, is_busy ? 200 * MS : SECOND, 0);
	struct itimerspec setting = { .it_value = span(at) };
	struct sigevent no_signal = { .sigev_notify = SIGEV_NONE };
	long least, off;
	siginfo_t info;

	MUST(!timer_create(CLOCK_MONOTONIC, &no_signal, &mute));
	MUST(!timer_settime(mute, TIMER_ABSTIME, &setting, NULL));
	rest();
	least = now(CLOCK_MONOTONIC) - after;
	info = take(SIGRTMIN, SECOND);
	MUST(info.si_overrun + 1 >= least / MS);
	MUST(info.si_overrun <= (now(CLOCK_MONOTONIC) - before) / MS);
	least = now(CLOCK_MONOTONIC);
	MUST(!timer_gettime(mute, &setting));
	off = at - (setting.it_value.tv_sec * SECOND + setting.it_value.tv_nsec);
	MUST(least <= off && off <= now(CLOCK_MONOTONIC));
	for (int i = 0; !take(SIGUSR1, 0).si_signo; i++) {
		MUST(i < 200);
		burn(10 * MS);
	}
	MUST(!timer_delete(ticks) && !timer_delete(used) && !timer_delete(mute));
}

static void alarms(void)
{
	struct itimerval often = { { 0, 50000 }, { 0, 50000 } }, far = { { 9, 0 }, { 900, 0 } };
	struct itimerval left, off = {};

	block(SIGALRM);
	MUST(!setitimer(ITIMER_REAL, &often, NULL));
	MUST(!setitimer(ITIMER_VIRTUAL, &far, NULL) && !setitimer(ITIMER_PROF, &far, NULL));
	rest();
	for (int i = 0; i < 3; i++)
		MUST(take(SIGALRM, 20 * SECOND).si_signo);
	for (int which = ITIMER_VIRTUAL; which <= ITIMER_PROF; which++) {
		MUST(!setitimer(which, &off, &left) && left.it_interval.tv_sec == 9);
		MUST(left.it_value.tv_sec > 800 && left.it_value.tv_sec <= 900);
	}
	// Nothing ticks on where it has been.
	alarm(900);
	take(SIGALRM, 0);
	MUST(!take(SIGALRM, 200 * MS).si_signo && alarm(0) > 800);
}

static void queued(void)
{
	block(SIGRTMIN);
	for (int i = 0; i < 20; i++)
		MUST(!sigqueue(getpid(), SIGRTMIN, (union sigval){ .sival_int = i }));
	rest();
	for (int i = 0; i < 20; i++) {
		siginfo_t info = take(SIGRTMIN, 0);

		MUST(info.si_code == SI_QUEUE && info.si_int == i && info.si_pid == getpid());
	}
	MUST(!take(SIGRTMIN, 0).si_signo);
}

static bool is_locked(void *page)
{
	return msync(page, PAGE, MS_INVALIDATE) && errno == EBUSY;
}

static void locked(void)
{
	char *at = memset(pages(64 * PAGE, MAP_PRIVATE), 7, 64 * PAGE), *later;

	MUST(!mlock(at + PAGE, 63 * PAGE) && !mlockall(MCL_FUTURE));
	rest();
	later = pages(PAGE, MAP_PRIVATE);
	MUST(!is_locked(at) && is_locked(at + PAGE) && is_locked(later));
	MUST(at[0] == 7 && !memcmp(at, at + 1, 64 * PAGE - 1));
	MUST(!munlockall() && !munmap(at, 64 * PAGE) && !munmap(later, PAGE));
}

static void guards(void)
{
	const int guard_install = 102;
	char *at = memset(pages(6 * PAGE, MAP_PRIVATE), 7, 6 * PAGE);

	MUST(!madvise(at + PAGE, 2 * PAGE, guard_install));
	MUST(!madvise(at + 4 * PAGE, PAGE, guard_install));
	rest();
	for (int i = 0; i < 6; i++)
		if (i == 1 || i == 2 || i == 4)
			MUST(access(at + i * PAGE, F_OK) && errno == EFAULT);
		else
			MUST(at[i * PAGE] == 7);
	MUST(!munmap(at, 6 * PAGE));
}

static void barrier(void)
{
	MUST(!syscall(SYS_membarrier, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED, 0));
	rest();
	MUST(!syscall(SYS_membarrier, MEMBARRIER_CMD_PRIVATE_EXPEDITED, 0));
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "clocks", clocks },
		{ "timers", timers },
		{ "spans", spans },
		{ "alarms", alarms },
		{ "queued", queued },
		{ "locked", locked },
		{ "guards", guards },
		{ "barrier", barrier },
	};

	(void)argc;
	return suite(tests, COUNT(tests), argv);
}
