// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// transfers SECONDS ADDRESS [tcp]: blocking transfers that have begun, in a job that keeps being
// frozen. It says "ready" when all of them wait, and "ended" when their sockets' timeout has ended
// those that have one. After SIGUSR1 it completes the others, and says "ok" or "failed".
#include "suite.h"

#include <arpa/inet.h>
#include <sys/ioctl.h>
#include <sys/ptrace.h>
#include <sys/socket.h>
#include <sys/user.h>

#define LARGE (1 << 20)
#define MESSAGES 3

struct call {
	const char *name;
	void (*connect)(int ends[2]);
	void (*make)(struct call *call); // on ends[0]
	bool times_out;
	int first; // the bytes that are there in advance
	int ends[2];
	pthread_t thread;
	pid_t id;
	long result, ended;
};

static char data[LARGE];
static long timeout;
static struct in_addr address;

static void unix_pair(int ends[2])
{
	MUST(!socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
}

static int bound(int type, struct sockaddr_in *name)
{
	const int fd = socket(AF_INET, type, 0), room = 16384;
	socklen_t len = sizeof(*name);

	*name = (struct sockaddr_in){ .sin_family = AF_INET, .sin_addr = address };
	MUST(!setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &room, sizeof(room)));
	MUST(!setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &room, sizeof(room)));
	MUST(!bind(fd, (void *)name, len) && !getsockname(fd, (void *)name, &len));
	return fd;
}

static void tcp_pair(int ends[2])
{
	struct sockaddr_in server, client;
	const int listener = bound(SOCK_STREAM, &server);

	ends[0] = bound(SOCK_STREAM, &client);
	MUST(!listen(listener, 1) && !connect(ends[0], (void *)&server, sizeof(server)));
	MUST((ends[1] = accept(listener, NULL, NULL)) >= 0 && !close(listener));
}

static void udp_pair(int ends[2])
{
	struct sockaddr_in server, client;

	ends[0] = bound(SOCK_DGRAM, &server);
	ends[1] = bound(SOCK_DGRAM, &client);
	MUST(!setsockopt(ends[0], IPPROTO_IP, IP_PKTINFO, &(int){ 1 }, sizeof(int)));
	MUST(!connect(ends[1], (void *)&server, sizeof(server)));
}

static void receive_all(struct call *call)
{
	char buffer[100];

	call->result = recv(call->ends[0], buffer, sizeof(buffer), MSG_WAITALL);
	// A long freeze can use up the timeout before the first bytes are sent.
	if (call->result == -1 && errno == EAGAIN && !call->first)
		return;
	MUST(call->result > 0 && !memcmp(buffer, data, call->result));
}

static void send_all(struct call *call)
{
	call->result = send(call->ends[0], data, LARGE, 0);
	MUST(call->result > 0 && call->result < LARGE);
}

// Each message is one byte longer than the one before. The last does not fit into its buffer.
static void receive_messages(struct call *call)
{
	struct {
		struct sockaddr_storage name;
		struct cmsghdr control[8];
		struct iovec vector;
		char text[MESSAGES - 1];
	} parts[MESSAGES] = {};
	struct mmsghdr headers[MESSAGES];
	struct timespec limit = span(9999 * SECOND);
	socklen_t len = sizeof(int);
	int error;

	for (int i = 0; i < MESSAGES; i++) {
		parts[i].vector = (struct iovec){ parts[i].text, sizeof(parts[i].text) };
		headers[i].msg_hdr = (struct msghdr){ &parts[i].name, sizeof(parts[i].name),
						      &parts[i].vector, 1, parts[i].control,
						      sizeof(parts[i].control) };
	}
	call->result = recvmmsg(call->ends[0], headers, MESSAGES, 0,
				call->times_out ? NULL : &limit);
	for (int i = 0; i < call->result; i++) {
		const struct msghdr *got = &headers[i].msg_hdr;
		const bool fits = i < MESSAGES - 1;

		MUST(headers[i].msg_len == i + fits && !memcmp(parts[i].text, data, i + fits));
		MUST(got->msg_flags == (fits ? 0 : MSG_TRUNC));
		MUST(got->msg_namelen == sizeof(struct sockaddr_in));
		MUST(((struct sockaddr_in *)got->msg_name)->sin_addr.s_addr == address.s_addr);
		MUST(got->msg_controllen == CMSG_SPACE(sizeof(struct in_pktinfo)));
		MUST(parts[i].control->cmsg_type == IP_PKTINFO);
	}
	MUST(!getsockopt(call->ends[0], SOL_SOCKET, SO_ERROR, &error, &len) && !error);
	MUST(recvmmsg(call->ends[0], headers, 1, MSG_DONTWAIT, NULL) == -1 && errno == EAGAIN);
}

enum { LATE, RENEWED, TIMED_MESSAGES, ALL_MESSAGES, NUMBER, RESET_RECEIVE, RESET_SEND };

static struct call calls[] = {
	[LATE] = { "recv that begins after a freeze", unix_pair, receive_all, true },
	[RENEWED] = { "send that makes progress", unix_pair, send_all, true },
	[TIMED_MESSAGES] = { "recvmmsg with a timeout", udp_pair, receive_messages, true, 1 },
	[ALL_MESSAGES] = { "recvmmsg", udp_pair, receive_messages, false, 1 },
	// This count is also what a call that has been rewound has in rax.
	[NUMBER] = { "recv of its own number", unix_pair, receive_all, false, SYS_recvfrom },
	[RESET_RECEIVE] = { "recv that is reset", tcp_pair, receive_all, false, 6 },
	[RESET_SEND] = { "send that is reset", tcp_pair, send_all, false },
	{ "recv", unix_pair, receive_all, true, 6 },
	{ "send", unix_pair, send_all, true },
	{ "recv of TCP", tcp_pair, receive_all, true, 6 },
	{ "send of TCP", tcp_pair, send_all, true },
};

static void await_sleep(pid_t id)
{
	char path[32], state = 0;

	snprintf(path, sizeof(path), "/proc/%d/stat", id);
	while (state != 'S') {
		FILE *file = fopen(path, "r");

		MUST(file && fscanf(file, "%*d %*s %c", &state) == 1 && !fclose(file));
		usleep(10000);
	}
}

static void *run(void *argument)
{
	struct call *call = argument;
	const long began = now(CLOCK_MONOTONIC);

	__atomic_store_n(&call->id, gettid(), __ATOMIC_RELEASE);
	call->make(call);
	call->ended = now(CLOCK_MONOTONIC);
	dprintf(1, "%s: %ld after %ld ms\n", call->name, call->result, (call->ended - began) / MS);
	// The kernel counts the timeout in ticks, which can lag.
	MUST(!call->times_out || call->ended - began > timeout * 9 / 10);
	return NULL;
}

static void start(struct call *call)
{
	const struct timeval limit = { call->times_out ? timeout / SECOND : 0 };

	call->connect(call->ends);
	MUST(!setsockopt(call->ends[0], SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof(limit)));
	MUST(!setsockopt(call->ends[0], SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof(limit)));
	MUST(!call->first || write(call->ends[1], data, call->first) == call->first);
	MUST(!pthread_create(&call->thread, NULL, run, call));
	while (!__atomic_load_n(&call->id, __ATOMIC_ACQUIRE))
		usleep(10000);
	await_sleep(call->id);
}

// Starts a write with the registers that it has under FRED, where SYSCALL sets neither rcx nor r11.
// The tracing ends with this thread, because PTRACE_DETACH would interrupt the write.
static void *start_fred_writer(void *argument)
{
	struct user_regs_struct regs = {};
	int *ends = argument, status;
	pid_t child;

	MUST(!pipe(ends) && (child = fork()) >= 0);
	if (!child) {
		MUST(!ptrace(PTRACE_TRACEME, 0, NULL, NULL) && !raise(SIGSTOP));
		MUST(write(ends[1], data, LARGE) == LARGE);
		_exit(0);
	}
	while (waitpid(child, &status, 0) == child && WIFSTOPPED(status) &&
	       !ptrace(PTRACE_GETREGS, child, NULL, &regs) && regs.orig_rax != SYS_write)
		MUST(!ptrace(PTRACE_SYSCALL, child, NULL, NULL));
	regs.rcx = regs.r11 = 0;
	MUST(!ptrace(PTRACE_SETREGS, child, NULL, &regs));
	MUST(!ptrace(PTRACE_CONT, child, NULL, NULL) && !close(ends[1]));
	await_sleep(child);
	return NULL;
}

// Lets two calls make progress halfway through their timeouts, and waits for all that have one.
static void await_timeouts(void)
{
	static char buffer[LARGE];
	struct timespec half = span(timeout / 2);
	long drained;
	int queued;

	MUST(!nanosleep(&half, NULL));
	MUST(write(calls[LATE].ends[1], data, 6) == 6);
	drained = now(CLOCK_MONOTONIC);
	MUST(!ioctl(calls[RENEWED].ends[1], FIONREAD, &queued));
	MUST(read(calls[RENEWED].ends[1], buffer, queued) == queued);
	for (int i = 0; i < COUNT(calls); i++)
		MUST(!calls[i].id || !calls[i].times_out || !pthread_join(calls[i].thread, NULL));
	// A Unix sender's timeout starts again, unless a long freeze has used it up before.
	MUST(calls[RENEWED].result == queued || calls[RENEWED].ended - drained > timeout * 9 / 10);
	MUST(calls[TIMED_MESSAGES].result == 1);
}

// The call returns its count, and leaves the error to the next one.
static void reset(struct call *call)
{
	const struct linger at_once = { 1, 0 };
	char byte;

	if (!call->id)
		return;
	MUST(!setsockopt(call->ends[1], SOL_SOCKET, SO_LINGER, &at_once, sizeof(at_once)));
	MUST(!close(call->ends[1]) && !pthread_join(call->thread, NULL));
	MUST(recv(call->ends[0], &byte, 1, 0) == -1 && errno == ECONNRESET);
}

static void complete_others(int from_writer)
{
	static char buffer[LARGE];
	const int rest = 100 - SYS_recvfrom;
	FILE *stream = fdopen(from_writer, "r");
	int status;

	for (int len = 2; len <= MESSAGES; len++)
		MUST(write(calls[ALL_MESSAGES].ends[1], data, len) == len);
	MUST(write(calls[NUMBER].ends[1], data + SYS_recvfrom, rest) == rest);
	MUST(!pthread_join(calls[ALL_MESSAGES].thread, NULL));
	MUST(!pthread_join(calls[NUMBER].thread, NULL));
	MUST(calls[ALL_MESSAGES].result == MESSAGES && calls[NUMBER].result == 100);
	MUST(fread(buffer, 1, LARGE, stream) == LARGE && !memcmp(buffer, data, LARGE));
	MUST(wait(&status) > 0 && !status);
}

int main(int argc, char **argv)
{
	const sigset_t go = block(SIGUSR1);
	int of_writer[2], signo;
	pthread_t tracer;

	MUST(argc > 2 && inet_aton(argv[2], &address));
	timeout = atoi(argv[1]) * SECOND;
	for (int i = 0; i < LARGE; i++)
		data[i] = i % 251;
	MUST(!pthread_create(&tracer, NULL, start_fred_writer, of_writer));
	MUST(!pthread_join(tracer, NULL));
	for (int i = 0; i < COUNT(calls); i++)
		if (argc > 3 || calls[i].connect != tcp_pair)
			start(&calls[i]);
	dprintf(1, "ready\n");
	await_timeouts();
	dprintf(1, "ended\n");
	MUST(!sigwait(&go, &signo));
	complete_others(of_writer[0]);
	reset(&calls[RESET_RECEIVE]);
	reset(&calls[RESET_SEND]);
	return dprintf(1, "ok\n") < 0;
}
