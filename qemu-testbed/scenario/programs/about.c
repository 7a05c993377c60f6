// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// about odd CMD ARG...: sets all about itself that an ordinary user may and an exec keeps to values
// that nobody has by chance, then executes CMD.
// about tell FILE: writes all that a program can ask about itself into FILE, at its start and at
// each SIGUSR2: a line "N name value" for each thing, and "N end". Ends at SIGTERM.
// about around COUNT: writes the same to stdout, together with what it can see of its surroundings.
// It does that COUNT times, and waits for SIGURG in between.
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <termios.h>
#include <time.h>
#include <unistd.h>

#ifndef PR_SET_MDWE
#define PR_SET_MDWE 65
#define PR_GET_MDWE 66
#endif
#define IO_IDLE (3 << 13)

struct attr {
	unsigned size, policy;
	unsigned long long flags;
	int nice;
	unsigned priority;
	unsigned long long runtime, deadline, period;
	unsigned util_min, util_max;
};

static FILE *out;
static int number;
static volatile sig_atomic_t tell, ended;

static void on_signal(int signal)
{
	if (signal == SIGTERM)
		ended = 1;
	else
		tell++;
}

static void must(long result, const char *what)
{
	if (result < 0) {
		fprintf(stderr, "about: %s: %s\n", what, strerror(errno));
		exit(1);
	}
}

static void write_to(const char *path, const char *text)
{
	int fd = open(path, O_WRONLY);

	must(fd, path);
	must(write(fd, text, strlen(text)), path);
	close(fd);
}

static void limit(int resource, rlim_t soft, rlim_t hard)
{
	struct rlimit limit = { soft, hard };

	must(setrlimit(resource, &limit), "setrlimit");
}

static void block(int how, const unsigned long long *set, unsigned long long *old)
{
	must(syscall(SYS_rt_sigprocmask, how, set, old, 8), "rt_sigprocmask");
}

static void be_odd(void)
{
	struct attr attr = { .size = sizeof(attr), .policy = SCHED_BATCH, .nice = 7,
			     .flags = 1 /* reset on fork */, .runtime = 5000000 };
	unsigned long long blocked = 1ULL << (SIGWINCH - 1) | 1ULL << (SIGRTMIN + 3 - 1) |
				     1ULL << (SIGRTMAX - 1);

	write_to("/proc/self/oom_score_adj", "123");
	write_to("/proc/self/coredump_filter", "0x13");
	must(syscall(SYS_sched_setattr, 0, &attr, 0), "sched_setattr");
	must(syscall(SYS_ioprio_set, 1, 0, IO_IDLE), "ioprio_set");
	must(prctl(PR_SET_TIMERSLACK, 123456, 0, 0, 0), "timer slack");
	must(prctl(PR_SET_PDEATHSIG, SIGTERM, 0, 0, 0), "parent's death");
	must(prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0), "subreaper");
	must(prctl(PR_SET_MDWE, 1, 0, 0, 0), "write or execute");
	must(prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0), "huge pages");
	must(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "no new privileges");
	must(personality(ADDR_NO_RANDOMIZE), "personality");
	limit(RLIMIT_NOFILE, 77, 333);
	limit(RLIMIT_STACK, 4 << 20, 16 << 20);
	limit(RLIMIT_CORE, 4096, 8192);
	limit(RLIMIT_SIGPENDING, 55, 66);
	limit(RLIMIT_CPU, 3600, 7200);
	limit(RLIMIT_AS, 1ULL << 30, 2ULL << 30);
	signal(SIGHUP, SIG_IGN);
	signal(SIGRTMIN + 5, SIG_IGN);
	block(SIG_SETMASK, &blocked, NULL);
	umask(0137);
}

static void say(const char *name, unsigned long long value)
{
	fprintf(out, "%d %s %#llx\n", number, name, value);
}

static void say_control(const char *name, int option)
{
	unsigned value = 0;

	if (prctl(option, &value, 0, 0, 0) < 0)
		fprintf(out, "%d %s errno %d\n", number, name, errno);
	else
		say(name, value);
}

static void say_file(const char *path)
{
	char bytes[4096];
	int fd = open(path, O_RDONLY);
	ssize_t n = fd < 0 ? -1 : read(fd, bytes, sizeof(bytes));

	fprintf(out, "%d %s ", number, path);
	for (ssize_t i = 0; i < n; i++)
		fprintf(out, "%02x", (unsigned char)bytes[i]);
	fprintf(out, "%s\n", n < 0 ? strerror(errno) : "");
	if (fd >= 0)
		close(fd);
}

static void say_link(const char *path)
{
	char target[4096];
	ssize_t n = readlink(path, target, sizeof(target));

	fprintf(out, "%d %s %.*s\n", number, path, (int)(n < 0 ? 0 : n), target);
}

/* Identity, rights, signals, and what belongs to them. */
static void say_status(void)
{
	static const char *const wanted[] = {
		"Name:", "Umask:", "Ngid:", "Pid:", "TracerPid:", "Uid:", "Gid:", "Groups:",
		"NSpid:", "Kthread:", "CoreDumping:", "THP_enabled:", "Threads:", "Sig",
		"ShdPnd:", "Cap", "NoNewPrivs:", "Seccomp", "Speculation", "Cpus_allowed:",
		"Mems_allowed_list:",
	};
	char line[1024];
	FILE *status = fopen("/proc/self/status", "r");

	while (status && fgets(line, sizeof(line), status))
		for (unsigned i = 0; i < sizeof(wanted) / sizeof(*wanted); i++)
			if (!strncmp(line, wanted[i], strlen(wanted[i])))
				fprintf(out, "%d %s", number, line);
	if (status)
		fclose(status);
}

static void say_scheduling(void)
{
	struct attr attr = { 0 };
	cpu_set_t cpus;

	must(syscall(SYS_sched_getattr, 0, &attr, sizeof(attr), 0), "sched_getattr");
	say("policy", attr.policy);
	say("scheduling-flags", attr.flags);
	say("nice", attr.nice);
	say("slice", attr.runtime);
	say("utilisation", (unsigned long long)attr.util_max << 32 | attr.util_min);
	say("priority", getpriority(PRIO_PROCESS, 0) + 20);
	say("io-priority", syscall(SYS_ioprio_get, 1, 0));
	say("timer-slack", prctl(PR_GET_TIMERSLACK, 0, 0, 0, 0));
	CPU_ZERO(&cpus);
	must(sched_getaffinity(0, sizeof(cpus), &cpus), "sched_getaffinity");
	say("processors", CPU_COUNT(&cpus));
}

static void say_limits(void)
{
	for (int i = 0; i < RLIM_NLIMITS; i++) {
		struct rlimit limit = { 0 };

		getrlimit(i, &limit);
		fprintf(out, "%d limit-%d %#lx %#lx\n", number, i, limit.rlim_cur, limit.rlim_max);
	}
}

static void say_signals(void)
{
	unsigned long long set = 0;
	stack_t stack = { 0 };

	block(SIG_BLOCK, NULL, &set);
	say("blocked", set);
	set = 0;
	must(syscall(SYS_rt_sigpending, &set, 8), "rt_sigpending");
	say("pending", set);
	must(sigaltstack(NULL, &stack), "sigaltstack");
	say("signal-stack", (unsigned long long)stack.ss_sp ^ stack.ss_size ^ stack.ss_flags);
}

/* Whether the time that it has used goes on. */
static void say_time(void)
{
	static double last;
	struct timespec now;
	double used;

	clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &now);
	used = now.tv_sec + now.tv_nsec / 1e9;
	say("time-went-back", used < last);
	last = used;
}

static void say_all(void)
{
	say_status();
	say_scheduling();
	say_limits();
	say_signals();
	say_time();
	say("personality", personality(0xffffffff));
	say("dumpable", prctl(PR_GET_DUMPABLE, 0, 0, 0, 0));
	say("securebits", prctl(PR_GET_SECUREBITS, 0, 0, 0, 0));
	say("write-or-execute", prctl(PR_GET_MDWE, 0, 0, 0, 0));
	say("no-huge-pages", prctl(PR_GET_THP_DISABLE, 0, 0, 0, 0));
	say("timing", prctl(PR_GET_TIMING, 0, 0, 0, 0));
	say("machine-checks", prctl(PR_MCE_KILL_GET, 0, 0, 0, 0));
	say_control("parent-death", PR_GET_PDEATHSIG);
	say_control("subreaper", PR_GET_CHILD_SUBREAPER);
	say_control("time-stamps", PR_GET_TSC);
	say_file("/proc/self/oom_score_adj");
	say_file("/proc/self/coredump_filter");
	say_file("/proc/self/auxv");
	say_file("/proc/self/cmdline");
	say_file("/proc/self/environ");
	say_link("/proc/self/exe");
	say_link("/proc/self/cwd");
	say_link("/proc/self/root");
	fprintf(out, "%d end\n", number);
	fflush(out);
	number++;
}

static void say_descriptors(void)
{
	char name[32];
	struct termios modes;
	struct stat info;

	for (int fd = 0; fd < 77; fd++) {
		if (fstat(fd, &info))
			continue;
		snprintf(name, sizeof(name), "fd.%d.type", fd);
		say(name, info.st_mode & S_IFMT);
		snprintf(name, sizeof(name), "fd.%d.flags", fd);
		say(name, fcntl(fd, F_GETFL) & (O_ACCMODE | O_APPEND | O_NONBLOCK));
		if (tcgetattr(fd, &modes))
			continue;
		fprintf(out, "%d fd.%d.terminal %x %x %x %x\n", number, fd, modes.c_iflag,
			modes.c_oflag, modes.c_lflag, modes.c_cc[VERASE]);
	}
}

static void say_relatives(void)
{
	int terminal = open("/dev/tty", O_RDONLY);

	say("parent", getppid());
	say("leads-group", getpgrp() == getpid());
	say("leads-session", getsid(0) == getpid());
	say("has-terminal", terminal >= 0);
	say("in-foreground", terminal >= 0 && tcgetpgrp(terminal) == getpgrp());
	if (terminal >= 0)
		close(terminal);
}

static void say_namespaces(void)
{
	DIR *all = opendir("/proc/self/ns");
	struct dirent *entry;
	struct utsname names;
	char path[300];

	while (all && (entry = readdir(all))) {
		snprintf(path, sizeof(path), "/proc/self/ns/%s", entry->d_name);
		if (entry->d_name[0] != '.')
			say_link(path);
	}
	if (all)
		closedir(all);
	uname(&names);
	fprintf(out, "%d host %s\n%d kernel %s\n", number, names.nodename, number, names.release);
}

static void say_around(void)
{
	static const char *const places[] = { "/etc", "/home/user/.profile", "/tmp/about", "/usr",
					      "/var/lib/dpkg" };
	static char input[64];

	if (!number && !isatty(0) && read(0, input, sizeof(input) - 1) < 0)
		input[0] = 0;
	fprintf(out, "%d input %.*s\n", number, (int)strcspn(input, "\n"), input);
	for (char **entry = environ; *entry; entry++) {
		const int len = strcspn(*entry, "=");
		const char *value = *entry + len + !!(*entry)[len];

		fprintf(out, "%d env.%.*s %.*s\n", number, len, *entry, (int)strcspn(value, "\n"),
			value);
	}
	for (unsigned i = 0; i < sizeof(places) / sizeof(*places); i++)
		fprintf(out, "%d path.%s %d\n", number, places[i],
			access(places[i], W_OK) ? errno : 0);
	say_descriptors();
	say_relatives();
	say_namespaces();
	say("keyring", syscall(SYS_keyctl, 0 /* KEYCTL_GET_KEYRING_ID */, -3 /* session */, 0));
	say_file("/proc/self/cgroup");
	say_file("/proc/self/loginuid");
	say_file("/proc/self/sessionid");
	say_file("/proc/self/attr/current");
	say_all();
}

static int around(int count)
{
	struct sigaction action = { .sa_handler = on_signal };
	const struct timespec pause = { .tv_nsec = 100000000 };

	out = stdout;
	sigaction(SIGURG, &action, NULL);
	while (number < count) {
		if (number <= tell)
			say_around();
		else
			nanosleep(&pause, NULL);
	}
	return 0;
}

static void burn(double seconds)
{
	struct timespec now;

	do
		clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &now);
	while (now.tv_sec + now.tv_nsec / 1e9 < seconds);
}

int main(int argc, char **argv)
{
	static char stack[65536];
	const stack_t own = { .ss_sp = stack, .ss_size = sizeof(stack) };
	struct sigaction action = { .sa_handler = on_signal };
	sigset_t mine, before;

	if (argc > 2 && !strcmp(argv[1], "odd")) {
		be_odd();
		execvp(argv[2], argv + 2);
		must(-1, argv[2]);
	}
	if (argc == 3 && !strcmp(argv[1], "around"))
		return around(atoi(argv[2]));
	if (argc != 3 || strcmp(argv[1], "tell") || !(out = fopen(argv[2], "a")))
		return 2;
	sigaction(SIGUSR2, &action, NULL);
	sigaction(SIGTERM, &action, NULL);
	must(sigaltstack(&own, NULL), "sigaltstack");
	must(prctl(PR_SET_NAME, "an odd name", 0, 0, 0), "name");
	/* Blocked ones, which stay pending: of the process, with values, and of the thread. */
	for (int i = 1; i <= 2; i++) {
		const union sigval value = { .sival_int = i };

		must(sigqueue(getpid(), SIGRTMIN + 3, value), "sigqueue");
	}
	must(syscall(SYS_tgkill, getpid(), syscall(SYS_gettid), SIGWINCH), "tgkill");
	burn(0.5);
	sigemptyset(&mine);
	sigaddset(&mine, SIGUSR2);
	sigaddset(&mine, SIGTERM);
	sigprocmask(SIG_BLOCK, &mine, &before);
	say_all();
	while (!ended) {
		sigsuspend(&before);
		while (number <= tell)
			say_all();
	}
	return 0;
}
