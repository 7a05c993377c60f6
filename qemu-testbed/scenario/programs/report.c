// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// Gives itself unusual state, says "ready", and then writes everything that the kernel reports
// about it to the file "report" whenever a file "ask" appears. Each part of the report begins with
// a line "== KIND INSTANCE". It allocates nothing meanwhile, so that its mappings stay the same.
#include "suite.h"

#include <limits.h>

#define MIB (1L << 20)
#define READ_WRITE (PROT_READ | PROT_WRITE)
#define MAP_DROPPABLE 8
#define MADV_GUARD_INSTALL 102
#define FD_END 32

// How an option is called. With OUT, a pointer to a buffer is passed as that argument.
#define OUT LONG_MIN
struct option {
	const char *name;
	int number;
	bool is_getter;
	long args[4];
};
#define GET(name, number, ...) { #name, number, true, { __VA_ARGS__ } }
#define SET(name, number) { #name, number, false }

// All options in the kernel's headers; the scenario checks that. The host's headers may be older.
static const struct option options[] = {
	SET(PR_SET_PDEATHSIG, 1), GET(PR_GET_PDEATHSIG, 2, OUT),
	GET(PR_GET_DUMPABLE, 3), SET(PR_SET_DUMPABLE, 4),
	GET(PR_GET_UNALIGN, 5, OUT), SET(PR_SET_UNALIGN, 6),
	GET(PR_GET_KEEPCAPS, 7), SET(PR_SET_KEEPCAPS, 8),
	GET(PR_GET_FPEMU, 9, OUT), SET(PR_SET_FPEMU, 10),
	GET(PR_GET_FPEXC, 11, OUT), SET(PR_SET_FPEXC, 12),
	GET(PR_GET_TIMING, 13), SET(PR_SET_TIMING, 14),
	SET(PR_SET_NAME, 15), GET(PR_GET_NAME, 16, OUT),
	GET(PR_GET_ENDIAN, 19, OUT), SET(PR_SET_ENDIAN, 20),
	GET(PR_GET_SECCOMP, 21), SET(PR_SET_SECCOMP, 22),
	GET(PR_CAPBSET_READ, 23, 21), SET(PR_CAPBSET_DROP, 24),
	GET(PR_GET_TSC, 25, OUT), SET(PR_SET_TSC, 26),
	GET(PR_GET_SECUREBITS, 27), SET(PR_SET_SECUREBITS, 28),
	SET(PR_SET_TIMERSLACK, 29), GET(PR_GET_TIMERSLACK, 30),
	SET(PR_TASK_PERF_EVENTS_DISABLE, 31), SET(PR_TASK_PERF_EVENTS_ENABLE, 32),
	SET(PR_MCE_KILL, 33), GET(PR_MCE_KILL_GET, 34),
	GET(PR_SET_MM, 35, 15 /* PR_SET_MM_MAP_SIZE */, OUT),
	SET(PR_SET_CHILD_SUBREAPER, 36), GET(PR_GET_CHILD_SUBREAPER, 37, OUT),
	SET(PR_SET_NO_NEW_PRIVS, 38), GET(PR_GET_NO_NEW_PRIVS, 39),
	GET(PR_GET_TID_ADDRESS, 40, OUT),
	SET(PR_SET_THP_DISABLE, 41), GET(PR_GET_THP_DISABLE, 42),
	SET(PR_MPX_ENABLE_MANAGEMENT, 43), SET(PR_MPX_DISABLE_MANAGEMENT, 44),
	SET(PR_SET_FP_MODE, 45), GET(PR_GET_FP_MODE, 46),
	GET(PR_CAP_AMBIENT, 47, 1 /* is set */, 21),
	SET(PR_SVE_SET_VL, 50), GET(PR_SVE_GET_VL, 51),
	GET(PR_GET_SPECULATION_CTRL, 52, 0), GET(PR_GET_SPECULATION_CTRL, 52, 1),
	GET(PR_GET_SPECULATION_CTRL, 52, 2), SET(PR_SET_SPECULATION_CTRL, 53),
	SET(PR_PAC_RESET_KEYS, 54),
	SET(PR_SET_TAGGED_ADDR_CTRL, 55), GET(PR_GET_TAGGED_ADDR_CTRL, 56),
	SET(PR_SET_IO_FLUSHER, 57), GET(PR_GET_IO_FLUSHER, 58),
	SET(PR_SET_SYSCALL_USER_DISPATCH, 59),
	SET(PR_PAC_SET_ENABLED_KEYS, 60), GET(PR_PAC_GET_ENABLED_KEYS, 61),
	GET(PR_SCHED_CORE, 62, 0 /* get */, 0, 0, OUT),
	SET(PR_SME_SET_VL, 63), GET(PR_SME_GET_VL, 64),
	SET(PR_SET_MDWE, 65), GET(PR_GET_MDWE, 66),
	SET(PR_SET_MEMORY_MERGE, 67), GET(PR_GET_MEMORY_MERGE, 68),
	SET(PR_RISCV_V_SET_CONTROL, 69), GET(PR_RISCV_V_GET_CONTROL, 70),
	SET(PR_RISCV_SET_ICACHE_FLUSH_CTX, 71),
	GET(PR_PPC_GET_DEXCR, 72), SET(PR_PPC_SET_DEXCR, 73),
	GET(PR_GET_SHADOW_STACK_STATUS, 74, OUT), SET(PR_SET_SHADOW_STACK_STATUS, 75),
	SET(PR_LOCK_SHADOW_STACK_STATUS, 76),
	GET(PR_TIMER_CREATE_RESTORE_IDS, 77, 2 /* get */),
	GET(PR_FUTEX_HASH, 78, 2 /* get slots */),
	GET(PR_RSEQ_SLICE_EXTENSION, 79, 1 /* get */),
	GET(PR_GET_CFI, 80, 0, OUT), SET(PR_SET_CFI, 81),
	SET(PR_SET_PTRACER, 0x59616d61), SET(PR_SET_VMA, 0x53564d41),
	GET(PR_GET_AUXV, 0x41555856, OUT, 512),

	SET(ARCH_SET_GS, 0x1001), SET(ARCH_SET_FS, 0x1002),
	GET(ARCH_GET_FS, 0x1003, OUT), GET(ARCH_GET_GS, 0x1004, OUT),
	GET(ARCH_GET_CPUID, 0x1011), SET(ARCH_SET_CPUID, 0x1012),
	GET(ARCH_GET_XCOMP_SUPP, 0x1021, OUT),
	GET(ARCH_GET_XCOMP_PERM, 0x1022, OUT), SET(ARCH_REQ_XCOMP_PERM, 0x1023),
	GET(ARCH_GET_XCOMP_GUEST_PERM, 0x1024, OUT), SET(ARCH_REQ_XCOMP_GUEST_PERM, 0x1025),
	SET(ARCH_MAP_VDSO_X32, 0x2001), SET(ARCH_MAP_VDSO_32, 0x2002),
	SET(ARCH_MAP_VDSO_64, 0x2003),
	GET(ARCH_GET_UNTAG_MASK, 0x4001, OUT), SET(ARCH_ENABLE_TAGGED_ADDR, 0x4002),
	GET(ARCH_GET_MAX_TAG_BITS, 0x4003, OUT), SET(ARCH_FORCE_TAGGED_SVA, 0x4004),
	SET(ARCH_SHSTK_ENABLE, 0x5001), SET(ARCH_SHSTK_DISABLE, 0x5002),
	SET(ARCH_SHSTK_LOCK, 0x5003), SET(ARCH_SHSTK_UNLOCK, 0x5004),
	GET(ARCH_SHSTK_STATUS, 0x5005, OUT),
};

static char text[MIB];
static size_t text_len;
static volatile pid_t second_thread;

#define SAY(...) (text_len += snprintf(text + text_len, sizeof(text) - text_len, __VA_ARGS__))

static void say_file(const char *kind, const char *instance, const char *path)
{
	int fd = open(path, O_RDONLY);
	ssize_t got;

	MUST(fd >= 0);
	SAY("== %s %s\n", kind, instance);
	while ((got = read(fd, text + text_len, sizeof(text) / 2 - text_len)) > 0)
		text_len += got;
	MUST(!got && text_len < sizeof(text) / 2 && !close(fd));
}

static void say_task(const char *instance, const char *folder)
{
	static const char *const files[] = { "stat", "status", "io" };
	char path[128];

	for (int i = 0; i < COUNT(files); i++) {
		sprintf(path, "%s/%s", folder, files[i]);
		say_file(files[i], instance, path);
	}
}

static void say_usage(const char *kind, int who)
{
	struct rusage used;

	MUST(!getrusage(who, &used));
	SAY("== %s %d\n", kind, who);
	SAY("utime: %ld\n", used.ru_utime.tv_sec * 1000000 + used.ru_utime.tv_usec);
	SAY("stime: %ld\n", used.ru_stime.tv_sec * 1000000 + used.ru_stime.tv_usec);
#define FIELD(name) SAY(#name ": %ld\n", used.ru_##name)
	FIELD(maxrss), FIELD(ixrss), FIELD(idrss), FIELD(isrss), FIELD(minflt), FIELD(majflt);
	FIELD(nswap), FIELD(inblock), FIELD(oublock), FIELD(msgsnd), FIELD(msgrcv);
	FIELD(nsignals), FIELD(nvcsw), FIELD(nivcsw);
}

static void say_option(const struct option *option)
{
	long out[64] = {}, args[4], result;
	int used = COUNT(out);

	SAY("== option %ld\n%s: %d", option->args[0] == OUT ? 0 : option->args[0], option->name,
	    option->number);
	if (option->is_getter) {
		for (int i = 0; i < COUNT(args); i++)
			args[i] = option->args[i] == OUT ? (long)out : option->args[i];
		result = syscall(option->name[0] == 'A' ? SYS_arch_prctl : SYS_prctl,
				 option->number, args[0], args[1], args[2], args[3]);
		SAY(" gives %ld", result < 0 ? -(long)errno : result);
		while (used && !out[used - 1])
			used--;
		for (int i = 0; i < used; i++)
			SAY(" %lx", out[i]);
	}
	SAY("\n");
}

static void report(void)
{
	char path[64];
	int fd;

	text_len = 0;
	say_task("process", "/proc/self");
	sprintf(path, "/proc/self/task/%d", second_thread);
	say_task("thread", path);
	say_file("smaps", "process", "/proc/self/smaps");
	say_file("limits", "process", "/proc/self/limits");
	for (fd = 0; fd < FD_END; fd++) {
		sprintf(path, "/proc/self/fdinfo/%d", fd);
		if (fcntl(fd, F_GETFD) >= 0)
			say_file("fdinfo", strrchr(path, '/') + 1, path);
	}
	say_usage("rusage", RUSAGE_SELF);
	say_usage("rusage", RUSAGE_THREAD);
	say_usage("children", RUSAGE_CHILDREN);
	for (int i = 0; i < COUNT(options); i++)
		say_option(&options[i]);
	MUST((fd = creat("report.part", 0600)) >= 0 && write(fd, text, text_len) == text_len);
	MUST(!close(fd) && !rename("report.part", "report"));
}

// Far more than a restore causes, so that a counter that starts again is seen to fall.
static void use_resources(void)
{
	char *at = pages(24 * MIB, MAP_PRIVATE);
	int fd = creat("written", 0600);

	MUST(!madvise(at, 24 * MIB, MADV_NOHUGEPAGE));
	memset(at, 1, 24 * MIB);
	MUST(write(fd, at, MIB) == MIB && !close(fd) && !munmap(at, 24 * MIB));
	for (int i = 0; i < 500; i++)
		usleep(100);
	burn(200 * MS);
}

static void *exit_after_use(void *unused)
{
	use_resources();
	return unused;
}

static void *stay_after_use(void *unused)
{
	use_resources();
	MUST(!prctl(PR_SET_NAME, "second") && nice(3) == 3);
	second_thread = gettid();
	pause();
	return unused;
}

// Two pages between inaccessible ones.
static char *map_alone(int prot, int flags, int fd)
{
	char *room = mmap(NULL, 4 * PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	char *at = mmap(room + PAGE, 2 * PAGE, prot, flags | MAP_FIXED, fd, 0);

	MUST(room != MAP_FAILED && at != MAP_FAILED);
	if (prot & PROT_WRITE)
		*at = 1;
	return at;
}

static char *anonymous(int flags)
{
	return map_alone(READ_WRITE, flags | MAP_ANONYMOUS, -1);
}

static void make_mappings(void)
{
	static const int advice[] = {
		MADV_RANDOM, MADV_SEQUENTIAL, MADV_DONTFORK, MADV_MERGEABLE, MADV_HUGEPAGE,
		MADV_NOHUGEPAGE, MADV_DONTDUMP, MADV_WIPEONFORK, MADV_GUARD_INSTALL,
	};
	int fd = open("written", O_RDONLY);

	for (int i = 0; i < COUNT(advice); i++)
		MUST(!madvise(anonymous(MAP_PRIVATE), 2 * PAGE, advice[i]));
	anonymous(MAP_PRIVATE | MAP_NORESERVE);
	anonymous(MAP_PRIVATE | MAP_GROWSDOWN);
	anonymous(MAP_DROPPABLE);
	anonymous(MAP_SHARED);
	MUST(!mlock(anonymous(MAP_PRIVATE), 2 * PAGE));
	MUST(!mlock2(anonymous(MAP_PRIVATE), 2 * PAGE, MLOCK_ONFAULT));
	MUST(!mprotect(anonymous(MAP_PRIVATE), 2 * PAGE, PROT_READ));
	map_alone(PROT_READ, MAP_SHARED, fd);
	map_alone(PROT_READ, MAP_PRIVATE, fd);
	map_alone(READ_WRITE, MAP_PRIVATE, fd);
	MUST(!close(fd));
}

static void make_state(void)
{
	const struct rlimit limit = { 77, 333 };
	int ends[2], fd = open("written", O_RDWR | O_APPEND | O_CLOEXEC);

	MUST(fd >= 0 && lseek(fd, 123, SEEK_SET) == 123 && !pipe2(ends, O_NONBLOCK));
	MUST(open(".", O_DIRECTORY) >= 0 && open("/usr", O_PATH) >= 0);
	MUST(!setrlimit(RLIMIT_NOFILE, &limit));
	MUST(!prctl(PR_SET_TIMERSLACK, 123456L) && !prctl(PR_SET_CHILD_SUBREAPER, 1L));
	MUST(!prctl(PR_SET_PDEATHSIG, (long)SIGUSR1));
	MUST(!prctl(77 /* PR_TIMER_CREATE_RESTORE_IDS */, 1L, 0L, 0L, 0L));
	MUST(!syscall(SYS_arch_prctl, 0x1001 /* ARCH_SET_GS */, 0x12345000L));
	// These depend on the kernel's configuration and on the CPU.
	prctl(79 /* PR_RSEQ_SLICE_EXTENSION */, 2L, 1L, 0L, 0L);
	syscall(SYS_arch_prctl, 0x1023 /* ARCH_REQ_XCOMP_PERM */, 18L);
	block(SIGWINCH);
	MUST(!raise(SIGWINCH));
}

int main(void)
{
	pthread_t thread;
	pid_t child = fork();

	if (!child)
		_exit((use_resources(), 0));
	MUST(waitpid(child, NULL, 0) == child);
	// These belong to each thread, and a process whose threads differ in them cannot move.
	MUST(!prctl(PR_SET_KEEPCAPS, 1L) && !prctl(PR_SET_NO_NEW_PRIVS, 1L, 0L, 0L, 0L));
	MUST(!pthread_create(&thread, NULL, exit_after_use, NULL) && !pthread_join(thread, NULL));
	MUST(!pthread_create(&thread, NULL, stay_after_use, NULL));
	while (!second_thread)
		usleep(10000);
	use_resources();
	make_mappings();
	make_state();
	dprintf(1, "ready\n");
	while (access("go", F_OK)) {
		if (!unlink("ask"))
			report();
		usleep(100000);
	}
	return dprintf(1, "ok\n") < 0;
}
