// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// idle SLICES: times some common operations. For each, prints its name, its nanoseconds, and its
// time relative to a computation in user mode. The two alternate in slices of milliseconds, so the
// varying speed of an emulated CPU cancels out of the last figure. Both are medians.
#define _GNU_SOURCE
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

// Like the kernel's code, this consists mostly of calls and branches.
static void computes(void)
{
	static volatile long number = 12345;
	char text[64];
	snprintf(text, sizeof(text), "%ld %8lx", number, number);
	number = strtol(text, NULL, 10);
}

static double time_of(void (*once)(void), long count)
{
	double from = now();
	for (long done = 0; done < count; done++)
		once();
	return (now() - from) / count;
}

// How many operations take about a millisecond.
static long slice_of(void (*once)(void))
{
	long count = 1;
	// The second try keeps one interruption from ending the search.
	while (time_of(once, count) * count < 1e6 || time_of(once, count) * count < 1e6)
		count += count / 4 + 1;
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

static void measure(const char *name, void (*once)(void), int slices)
{
	long count = slice_of(once), reference = slice_of(computes);
	double ns[slices], relative[slices];
	for (int slice = 0; slice < slices; slice++) {
		ns[slice] = time_of(once, count);
		// The operation may have emptied the caches.
		time_of(computes, 8);
		relative[slice] = ns[slice] / time_of(computes, reference);
	}
	printf("%s %.1f %f\n", name, median(ns, slices), median(relative, slices));
	fflush(stdout);
}

int main(int argc, char **argv)
{
	if (argc < 2)
		return 0; // the exec that is measured
	int slices = atoi(argv[1]);
	self = argv[0];
	connect_to_self();
	measure("getppid", null_calls, slices);
	measure("open", opens, slices);
	measure("udp", datagrams, slices);
	measure("fork", forks, slices);
	measure("exec", execs, slices);
	measure("fault", faults, slices);
	if (pipe(there) || pipe(back))
		fail("pipe");
	pid_t other = fork();
	if (!other) {
		char byte;
		while (read(there[0], &byte, 1) == 1 && write(back[1], &byte, 1) == 1)
			;
		_exit(0);
	}
	measure("pipe", pipes, slices);
	kill(other, SIGKILL);
	return 0;
}
