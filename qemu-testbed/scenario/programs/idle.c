// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// idle ADDRESS SLICES: times some common operations. For each, prints its name, its nanoseconds,
// and its time relative to that on a control machine, where `idle ADDRESS` runs. The two alternate
// in slices of milliseconds, so the varying speed of a core that they share cancels out.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static double now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec * 1e9 + time.tv_nsec;
}

static void fail(const char *what)
{
	perror(what);
	exit(1);
}

static void child_ends(pid_t child)
{
	int status;
	if (child < 0 || waitpid(child, &status, 0) != child || status)
		fail("child");
}

static void forks(void)
{
	pid_t child = fork();
	if (!child)
		_exit(0);
	child_ends(child);
}

static const char *self;

static void execs(void)
{
	pid_t child = vfork();
	if (!child) {
		execl(self, self, (char *)NULL);
		_exit(1);
	}
	child_ends(child);
}

static void faults(void)
{
	enum { PAGES = 64 };
	char *memory = mmap(NULL, PAGES * 4096, PROT_READ | PROT_WRITE,
			    MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	if (memory == MAP_FAILED)
		fail("mmap");
	madvise(memory, PAGES * 4096, MADV_NOHUGEPAGE);
	for (int page = 0; page < PAGES; page++)
		memory[page * 4096] = 1;
	munmap(memory, PAGES * 4096);
}

static int there[2], back[2];

static void pipes(void)
{
	char byte = 0;
	if (write(there[1], &byte, 1) != 1 || read(back[0], &byte, 1) != 1)
		fail("pipe");
}

static void null_calls(void)
{
	getppid();
}

static void opens(void)
{
	char byte;
	int fd = open(self, O_RDONLY);
	if (read(fd, &byte, 1) != 1 || close(fd))
		fail(self);
}

static int udp;

static void connect_to_self(void)
{
	struct sockaddr_in name = { .sin_family = AF_INET, .sin_addr = { htonl(INADDR_LOOPBACK) } };
	socklen_t len = sizeof(name);
	udp = socket(AF_INET, SOCK_DGRAM, 0);
	if (bind(udp, (void *)&name, len) || getsockname(udp, (void *)&name, &len) ||
	    connect(udp, (void *)&name, len))
		fail("socket");
}

static void datagrams(void)
{
	char byte = 0;
	if (send(udp, &byte, 1, 0) != 1 || recv(udp, &byte, 1, 0) != 1)
		fail("datagram");
}

static double time_of(void (*once)(void), long count)
{
	once(); // the other machine has emptied the caches
	double from = now();
	for (long done = 0; done < count; done++)
		once();
	return (now() - from) / count;
}

// How many operations take about four milliseconds.
static long slice_of(void (*once)(void))
{
	long count = 1;
	// The second try keeps one interruption from ending the search.
	while (time_of(once, count) * count < 4e6 || time_of(once, count) * count < 4e6)
		count *= 2;
	return count;
}

static int ascending(const void *a, const void *b)
{
	double difference = *(const double *)a - *(const double *)b;
	return (difference > 0) - (difference < 0);
}

static double median(double *all, int len)
{
	qsort(all, len, sizeof(*all), ascending);
	return all[len / 2];
}

static const struct {
	const char *name;
	void (*once)(void);
} loops[] = {
	{ "getppid", null_calls }, { "open", opens }, { "udp", datagrams }, { "fork", forks },
	{ "exec", execs }, { "fault", faults }, { "pipe", pipes },
};

enum { LOOPS = sizeof(loops) / sizeof(*loops), PORT = 7358, SECONDS_MAX = 120 };

struct slice {
	unsigned long loop, count;
};

static void serve(const struct sockaddr_in *name)
{
	int listener = socket(AF_INET, SOCK_STREAM, 0);
	setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){ 1 }, sizeof(int));
	if (bind(listener, (void *)name, sizeof(*name)) || listen(listener, 1))
		fail("listen");
	int peer = accept(listener, NULL, NULL);
	close(listener);
	struct slice it;
	while (recv(peer, &it, sizeof(it), MSG_WAITALL) == sizeof(it) && it.loop < LOOPS) {
		double ns = time_of(loops[it.loop].once, it.count);
		send(peer, &ns, sizeof(ns), 0);
	}
}

static void measure(int control, int loop, int slices)
{
	struct slice it = { loop, slice_of(loops[loop].once) };
	double ns[slices], relative[slices], theirs;
	for (int slice = 0; slice < slices; slice++) {
		if (send(control, &it, sizeof(it), 0) != sizeof(it) ||
		    recv(control, &theirs, sizeof(theirs), MSG_WAITALL) != sizeof(theirs))
			fail("the control machine");
		ns[slice] = time_of(loops[loop].once, it.count);
		relative[slice] = ns[slice] / theirs;
	}
	printf("%s %.1f %f\n", loops[loop].name, median(ns, slices), median(relative, slices));
}

static void measure_all(const struct sockaddr_in *name, int slices)
{
	int control;
	while (connect(control = socket(AF_INET, SOCK_STREAM, 0), (void *)name, sizeof(*name))) {
		close(control);
		usleep(50000);
	}
	for (int loop = 0; loop < LOOPS; loop++)
		measure(control, loop, slices);
}

int main(int argc, char **argv)
{
	if (argc < 2)
		return 0; // the exec that is measured
	struct sockaddr_in control = { .sin_family = AF_INET, .sin_port = htons(PORT) };
	if (!inet_aton(argv[1], &control.sin_addr))
		fail(argv[1]);
	alarm(SECONDS_MAX);
	self = argv[0];
	connect_to_self();
	if (pipe(there) || pipe(back))
		fail("pipe");
	pid_t other = fork();
	if (!other) {
		char byte;
		close(there[1]);
		while (read(there[0], &byte, 1) == 1 && write(back[1], &byte, 1) == 1)
			;
		_exit(0);
	}
	if (argc == 2)
		serve(&control);
	else
		measure_all(&control, atoi(argv[2]));
	kill(other, SIGKILL);
	return 0;
}
