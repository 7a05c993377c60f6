// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// semaphores JOB CASE...: a child moves to other nodes, and shares memory with its parent, which
// stays. With the JOB "none" nothing moves, which checks the cases against Linux itself.
#include "suite.h"

#include <emmintrin.h>
#include <linux/futex.h>
#include <net/if.h>
#include <semaphore.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/sysinfo.h>
#include <sys/time.h>
#include <sys/times.h>
#include <sys/uio.h>

#define CASE_SECONDS 100
#define ROUNDS 20

static struct {
	sem_t there, back, stored;
	pthread_mutex_t mutex;
	volatile int counter;
	int atomic, word;
	char text[16];
	struct sysinfo info;
	struct tms times;
	socklen_t option_len;
	struct ifreq interface;
} *shared;

static const char *job;
static int home_slot;

static int slot(void)
{
	FILE *file = fopen("/proc/sys/holon/slot", "r");
	int number;

	MUST(file && fscanf(file, "%d", &number) == 1 && !fclose(file));
	return number;
}

#define MUST_BE_AWAY() MUST(!job || slot() != home_slot)
#define MUST_BE_HOME() MUST(!job || slot() == home_slot)

static void move(pid_t child, int node)
{
	char line[100];

	if (!job)
		return;
	snprintf(line, sizeof(line), "clusterctl migrate %s.%d --to node%d", job, child, node);
	MUST(!system(line));
}

// In glibc, the second word of a semaphore counts its waiters.
static void await_waiters(sem_t *sem, int count)
{
	while (__atomic_load_n((int *)sem + 1, __ATOMIC_ACQUIRE) != count)
		usleep(20000);
}

// Like fork(), but the child continues on that node. It moves while it waits for a semaphore.
static pid_t fork_on(int node)
{
	pid_t child = fork();

	MUST(child >= 0);
	if (!child) {
		MUST(!sem_wait(&shared->there));
		MUST_BE_AWAY();
		return 0;
	}
	await_waiters(&shared->there, 1);
	move(child, node);
	MUST(!sem_post(&shared->there));
	await_waiters(&shared->there, 0);
	return child;
}

static void reap(pid_t child)
{
	int status;

	MUST(waitpid(child, &status, 0) == child && status == 0);
}

static long futex(int op, int value, const struct timespec *timeout, int bitset)
{
	return syscall(SYS_futex, &shared->word, op, value, timeout, NULL, bitset);
}

static void add_under(sem_t *lock)
{
	for (int round = 0; round < ROUNDS; round++) {
		MUST(!sem_wait(lock));
		int seen = shared->counter;

		usleep(20000);
		shared->counter = seen + 1;
		MUST(!sem_post(lock));
		__atomic_fetch_add(&shared->atomic, 1, __ATOMIC_RELAXED);
	}
}

// One child inherits the named semaphore. Another opens it away from home, and forks there.
static void counter(void)
{
	pid_t heir, opener, grandchild;
	char name[32];
	sem_t *lock;

	snprintf(name, sizeof(name), "/counter-%d", getpid());
	MUST((lock = sem_open(name, O_CREAT | O_EXCL, 0600, 0)) != SEM_FAILED);
	if (!(heir = fork_on(2))) {
		add_under(lock);
		_exit(0);
	}
	if (!(opener = fork_on(3))) {
		MUST(!sem_close(lock) && (lock = sem_open(name, 0)) != SEM_FAILED);
		MUST(sem_trywait(lock) == -1 && errno == EAGAIN);
		MUST_BE_AWAY();
		grandchild = fork();
		add_under(lock);
		if (grandchild)
			reap(grandchild);
		_exit(0);
	}
	await_waiters(lock, 3);
	MUST(!sem_unlink(name) && !sem_post(lock));
	add_under(lock);
	reap(heir);
	reap(opener);
	MUST(shared->counter == 4 * ROUNDS && shared->atomic == 4 * ROUNDS);
}

static void on_alarm(int signo)
{
}

static void times_out(clockid_t clock)
{
	const long end = now(clock) + 100 * MS;
	const struct timespec limit = span(end);

	MUST(sem_clockwait(&shared->there, clock, &limit) == -1 && errno == ETIMEDOUT);
	MUST(now(clock) >= end);
}

static void waits(void)
{
	const struct timespec brief = span(MS), far = span(now(CLOCK_REALTIME) + 999 * SECOND);
	struct sigaction action = { .sa_handler = on_alarm };
	pid_t child = fork_on(2);

	if (child) {
		MUST(!futex(FUTEX_WAIT_BITSET, 0, NULL, 2));
		return reap(child);
	}
	times_out(CLOCK_REALTIME);
	times_out(CLOCK_MONOTONIC);
	MUST(futex(FUTEX_WAIT, 0, &brief, 0) == -1 && errno == ETIMEDOUT);
	MUST(futex(FUTEX_WAIT, 1, NULL, 0) == -1 && errno == EAGAIN);
	MUST(!sigaction(SIGALRM, &action, NULL) && !ualarm(300000, 300000));
	MUST(sem_wait(&shared->there) == -1 && errno == EINTR);
	MUST(sem_timedwait(&shared->there, &far) == -1 && errno == EINTR);
	ualarm(0, 0);
	MUST(futex(FUTEX_WAKE_BITSET, 9, NULL, 1) == 0);
	while (futex(FUTEX_WAKE_BITSET, 9, NULL, 2) != 1)
		usleep(20000);
	MUST_BE_AWAY();
}

// A wait with a timeout lasts through each kind of move, and a killed waiter takes no wake-up.
static void travels(void)
{
	const struct timespec far = span(now(CLOCK_MONOTONIC) + 999 * SECOND);
	pid_t victim, child = fork_on(2);

	if (!child) {
		MUST(!sem_clockwait(&shared->back, CLOCK_MONOTONIC, &far));
		MUST_BE_AWAY();
		_exit(0);
	}
	if (!(victim = fork_on(2)))
		_exit(sem_wait(&shared->back));
	await_waiters(&shared->back, 2);
	move(child, 3);
	MUST(!kill(victim, SIGKILL) && waitpid(victim, NULL, 0) == victim);
	move(child, 1);
	move(child, 2);
	MUST(!sem_post(&shared->back));
	reap(child);
}

static void on_segv(int signo)
{
	MUST(!mprotect(shared, PAGE, PROT_READ | PROT_WRITE));
	shared->atomic++;
}

static void remaps(void)
{
	const int flags = MREMAP_MAYMOVE | MREMAP_FIXED;
	pid_t child = fork_on(2);

	if (child) {
		reap(child);
		MUST(shared->counter == 7 && shared->atomic == 1);
		return;
	}
	MUST((shared = mremap(shared, PAGE, PAGE, flags, pages(PAGE, MAP_PRIVATE))) != MAP_FAILED);
	signal(SIGSEGV, on_segv);
	MUST(!mprotect(shared, PAGE, PROT_READ) && shared->counter == 0);
	shared->counter = 7;
	MUST(!munmap(shared, PAGE));
	MUST_BE_AWAY();
}

static void goes_home_for(void (*act)(void))
{
	pid_t child = fork_on(2);

	if (child)
		return reap(child);
	act();
	MUST_BE_HOME();
	_exit(0);
}

static int ends[2];

static void store_vector(void)
{
	_mm_storeu_si128((__m128i *)shared->text, _mm_set1_epi8('v'));
}

static void read_scattered(void)
{
	char first;

	MUST(readv(ends[0], (struct iovec[]){ { &first, 1 }, { shared->text, 2 } }, 2) == 3);
}

static void pass_path(void)
{
	MUST(!access(shared->text, F_OK));
}

static void returns(void)
{
	goes_home_for(store_vector);
	MUST(shared->text[15] == 'v' && !pipe(ends) && write(ends[1], "./", 3) == 3);
	goes_home_for(read_scattered);
	MUST(!strcmp(shared->text, "/"));
	goes_home_for(pass_path);
}

static void get_info(void)
{
	MUST(!sysinfo(&shared->info) && shared->info.totalram);
}

static void get_times(void)
{
	const long before = syscall(SYS_times, NULL);

	shared->times.tms_cutime = 1;
	MUST(syscall(SYS_times, &shared->times) >= before && !shared->times.tms_cutime);
}

static void get_option(void)
{
	int type;

	shared->option_len = sizeof(type);
	MUST(!getsockopt(ends[0], SOL_SOCKET, SO_TYPE, &type, &shared->option_len));
	MUST(type == SOCK_DGRAM);
}

static void list_interfaces(void)
{
	struct ifconf list = { .ifc_len = sizeof(struct ifreq), .ifc_req = &shared->interface };

	MUST(!ioctl(ends[0], SIOCGIFCONF, &list) && shared->interface.ifr_name[0]);
}

// Away from home, the module answers these calls in place of the kernel.
static void answered(void)
{
	MUST((ends[0] = socket(AF_INET, SOCK_DGRAM, 0)) >= 0);
	goes_home_for(get_info);
	goes_home_for(get_times);
	goes_home_for(get_option);
	goes_home_for(list_interfaces);
}

// A write that has begun at home loses its buffer in a move.
static void resumed(void)
{
	static char got[64 * PAGE];
	char *buffer = memset(pages(sizeof(got), MAP_SHARED), 'x', sizeof(got));
	int queued = 0;
	pid_t child;

	MUST(!pipe(ends) && (child = fork()) >= 0);
	if (!child) {
		MUST(write(ends[1], buffer, sizeof(got)) == sizeof(got));
		_exit(0);
	}
	while (!ioctl(ends[0], FIONREAD, &queued) && queued < fcntl(ends[0], F_GETPIPE_SZ))
		usleep(20000);
	move(child, 2);
	MUST(!close(ends[1]) && fread(got, 1, sizeof(got), fdopen(ends[0], "r")) == sizeof(got));
	MUST(!memcmp(got, buffer, sizeof(got)));
	reap(child);
}

// A producer at home stores the number of each round in this file, and a consumer reads it.
static char product[32];

static volatile int *map_product(int mode)
{
	const int fd = shm_open(product, mode, 0);
	void *at = mmap(NULL, PAGE, PROT_READ | (mode == O_RDWR) * PROT_WRITE, MAP_SHARED, fd, 0);

	MUST(at != MAP_FAILED && !close(fd));
	return at;
}

static pid_t fork_consumer(void)
{
	int fd;

	snprintf(product, sizeof(product), "/product-%d", getpid());
	MUST((fd = shm_open(product, O_CREAT | O_TRUNC | O_RDWR, 0600)) >= 0);
	MUST(!ftruncate(fd, PAGE) && !close(fd) && !sem_init(&shared->stored, 1, 0));
	return fork_on(2);
}

// It waits for the consumer before each round. Unless `value` is given, it opens the file late.
static void produce(pid_t consumer, volatile int *value)
{
	for (int round = 1; round <= ROUNDS; round++) {
		MUST(!sem_wait(&shared->back));
		value = value ?: map_product(O_RDWR);
		*value = round;
		MUST(!sem_post(&shared->stored));
	}
	reap(consumer);
	MUST(!shm_unlink(product));
}

static void next_round(void)
{
	MUST(!sem_post(&shared->back) && !sem_wait(&shared->stored));
}

static void consume(void)
{
	volatile int *value = map_product(O_RDONLY);

	MUST(*value == 0);
	for (int round = 1; round <= ROUNDS; round++) {
		next_round();
		MUST(*value == round);
	}
	MUST_BE_HOME();
}

static void reader(void)
{
	const pid_t consumer = fork_consumer();

	if (consumer) {
		volatile int *value = map_product(O_RDWR);

		MUST(!sem_post(&shared->stored));
		return produce(consumer, value);
	}
	MUST(!sem_wait(&shared->stored));
	consume();
}

static void late_writer(void)
{
	const pid_t consumer = fork_consumer();

	if (consumer)
		return produce(consumer, NULL);
	consume();
}

// It has no mapping while it uses the semaphores, but its node still has the page.
static void brief_reader(void)
{
	const pid_t consumer = fork_consumer();

	if (consumer)
		return produce(consumer, NULL);
	for (int round = 1; round <= ROUNDS; round++) {
		volatile int *value;

		next_round();
		value = map_product(O_RDONLY);
		MUST(*value == round && !munmap((void *)value, PAGE));
	}
}

// Futex calls alone never take it home, so it shows what a consumer sees that has to stay.
static void futex_reader(void)
{
	volatile int *value;
	pid_t consumer;
	char byte;

	MUST(!pipe(ends));
	consumer = fork_consumer();
	MUST(!consumer || !close(ends[1]));
	value = map_product(consumer ? O_RDWR : O_RDONLY);
	for (int round = 1; round <= ROUNDS; round++)
		if (consumer) {
			*value = round;
			__atomic_store_n(&shared->word, round, __ATOMIC_RELEASE);
			MUST(futex(FUTEX_WAKE, 1, NULL, 0) >= 0 && read(ends[0], &byte, 1) == 1);
		} else {
			while (!futex(FUTEX_WAIT, round - 1, NULL, 0))
				;
			MUST(errno == EAGAIN && *value == round && write(ends[1], "", 1) == 1);
		}
	if (consumer) {
		reap(consumer);
		MUST(!shm_unlink(product));
	} else {
		MUST_BE_AWAY();
	}
}

static int arena;

static volatile int *map_arena(void)
{
	void *at = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, arena, PAGE);

	MUST(at != MAP_FAILED);
	return at;
}

static void use_arena(void)
{
	volatile int *value = map_arena();
	int copy = 1;

	MUST(pwrite(arena, &copy, sizeof(copy), PAGE) == sizeof(copy) && *value == 1);
	*value = 2;
	MUST(pread(arena, &copy, sizeof(copy), PAGE) == sizeof(copy) && copy == 2);
	MUST_BE_AWAY();
	next_round();
	MUST(*value == 3 && !close(arena));
	*value = 4;
	MUST_BE_AWAY();
	next_round();
	MUST(*value == 5);
	*value = 6;
}

// Like a worker of Python's `spawn`, the child moves before it maps a descriptor of its parent.
static void inherited(void)
{
	volatile int *value;
	pid_t child;

	MUST((arena = open("/dev/shm", O_TMPFILE | O_RDWR, 0600)) >= 0);
	MUST(!ftruncate(arena, 2 * PAGE) && !sem_init(&shared->stored, 1, 0));
	if (!(child = fork_on(2)))
		return use_arena();
	value = map_arena();
	for (int round = 1; round <= 2; round++) {
		MUST(!sem_wait(&shared->back) && *value == 2 * round);
		*value = 2 * round + 1;
		await_waiters(&shared->stored, 1);
		move(child, round == 1 ? 3 : 1);
		MUST(!sem_post(&shared->stored));
	}
	reap(child);
	MUST(*value == 6);
}

static void store_to_arena(void)
{
	*map_arena() = 7;
}

static void maps_only_at_home(int fd)
{
	volatile int *value;

	MUST((arena = fd) >= 0 && !ftruncate(arena, 2 * PAGE));
	goes_home_for(store_to_arena);
	value = map_arena();
	MUST(*value == 7);
	// A later child that inherited this mapping could not move.
	MUST(!munmap((void *)value, PAGE) && !close(arena));
}

static void inherited_others(void)
{
	maps_only_at_home(open("/var/tmp", O_TMPFILE | O_RDWR, 0600));
	maps_only_at_home(memfd_create("arena", 0));
}

static void lock_mutex(void)
{
	MUST(!pthread_mutex_lock(&shared->mutex));
}

static void robust(void)
{
	pthread_mutexattr_t attr;

	MUST(!pthread_mutexattr_init(&attr));
	MUST(!pthread_mutexattr_setpshared(&attr, PTHREAD_PROCESS_SHARED));
	MUST(!pthread_mutexattr_setrobust(&attr, PTHREAD_MUTEX_ROBUST));
	MUST(!pthread_mutex_init(&shared->mutex, &attr));
	goes_home_for(lock_mutex);
	MUST(pthread_mutex_lock(&shared->mutex) == EOWNERDEAD);
}

static void count_to_a_million(void)
{
	for (int i = 0; i < 1000000; i++)
		shared->counter++;
}

static void hammers(void)
{
	goes_home_for(count_to_a_million);
	MUST(shared->counter == 1000000);
}

// The first waiter is on node3, which is switched off during rest(). The second must get the post.
static void lost_node(void)
{
	pid_t second;

	if (!fork_on(3))
		_exit(sem_wait(&shared->back));
	await_waiters(&shared->back, 1);
	if (!(second = fork_on(2)))
		_exit(sem_wait(&shared->back));
	await_waiters(&shared->back, 2);
	dprintf(1, "waiting\n");
	rest();
	MUST(!sem_post(&shared->back));
	reap(second);
}

static const struct test tests[] = {
	{ "counter", counter }, { "waits", waits }, { "travels", travels }, { "remaps", remaps },
	{ "returns", returns }, { "robust", robust }, { "hammers", hammers },
	{ "lost-node", lost_node }, { "answered", answered }, { "resumed", resumed },
	{ "reader", reader }, { "late-writer", late_writer }, { "brief-reader", brief_reader },
	{ "futex-reader", futex_reader }, { "inherited", inherited },
	{ "inherited-others", inherited_others },
};

static bool passes(const char *name)
{
	int status, index = 0;

	while (strcmp(tests[index].name, name))
		MUST(++index < COUNT(tests));
	if (!fork()) {
		alarm(CASE_SECONDS);
		shared = pages(PAGE, MAP_SHARED);
		MUST(!sem_init(&shared->there, 1, 0) && !sem_init(&shared->back, 1, 0));
		tests[index].run();
		_exit(0);
	}
	MUST(wait(&status) > 0);
	dprintf(1, "%s: %s, status %#x\n", status ? "failed" : "passed", name, status);
	return !status;
}

int main(int argc, char **argv)
{
	bool is_ok = true;

	MUST(argc > 2);
	job = strcmp(argv[1], "none") ? argv[1] : NULL;
	home_slot = job ? slot() : 0;
	for (int i = 2; i < argc; i++)
		is_ok &= passes(argv[i]);
	dprintf(1, is_ok ? "ok\n" : "failed\n");
	return !is_ok;
}
