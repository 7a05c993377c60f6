// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * A QEMU plugin that counts the instructions which a guest executes.
 *
 * Its one argument is socket=PATH. Each connection to that socket receives the totals so far, as
 * pairs of 64-bit words: the address of a translated block, and the instructions executed in it.
 * All of user space is reported as address 0, because its addresses differ between processes.
 *
 * A block is counted as a whole when it is entered, by one addition in the translated code. The
 * rest of a block that faults is therefore counted twice.
 */
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

/* Version 2 of QEMU's plugin interface, which QEMU 9.0 introduced. Debian ships no header. */
struct block;
struct scoreboard;
struct counter {
	struct scoreboard *board;
	size_t offset;
};
enum { INLINE_ADD = 0 };

void qemu_plugin_register_vcpu_tb_trans_cb(uint64_t id, void (*call)(uint64_t, struct block *));
void qemu_plugin_register_vcpu_tb_exec_inline_per_vcpu(struct block *block, int operation,
						       struct counter counter, uint64_t value);
struct scoreboard *qemu_plugin_scoreboard_new(size_t bytes_per_cpu);
uint64_t qemu_plugin_tb_vaddr(const struct block *block);
size_t qemu_plugin_tb_n_insns(const struct block *block);
uint64_t qemu_plugin_u64_sum(struct counter counter);
int qemu_plugin_install(uint64_t id, const void *info, int argc, char **argv);

int qemu_plugin_version = 2;

/* A kernel that has run for hours has executed about a fifth as many different blocks. */
#define SLOT_BITS 20
#define SLOTS (1u << SLOT_BITS)
#define USER_SLOT 0
/* For the kernel's blocks that find no free slot. Its address is in no module. */
#define SPARE_SLOT 1
#define SPARE_ADDRESS (1ull << 63)
#define PROBES_MAX 64

static _Atomic uint64_t addresses[SLOTS];
static struct scoreboard *board;
static int listener;

static struct counter counter_of(size_t slot)
{
	return (struct counter){ board, slot * sizeof(uint64_t) };
}

/* All CPUs translate at the same time, so a free slot is claimed atomically. */
static size_t slot_of(uint64_t address)
{
	size_t first = address * 0x9e3779b97f4a7c15ull >> (64 - SLOT_BITS);

	if ((int64_t)address >= 0)
		return USER_SLOT;
	for (size_t probe = 0; probe < PROBES_MAX; probe++) {
		size_t slot = (first + probe) % SLOTS;
		uint64_t found = 0;

		if (slot == USER_SLOT)
			continue;
		if (atomic_compare_exchange_strong(&addresses[slot], &found, address) ||
		    found == address)
			return slot;
	}
	return SPARE_SLOT;
}

static void translated(uint64_t id, struct block *block)
{
	struct counter counter = counter_of(slot_of(qemu_plugin_tb_vaddr(block)));

	(void)id;
	qemu_plugin_register_vcpu_tb_exec_inline_per_vcpu(block, INLINE_ADD, counter,
							  qemu_plugin_tb_n_insns(block));
}

static void *serve(void *unused)
{
	for (;;) {
		int client = accept(listener, NULL, NULL);
		FILE *out = client < 0 ? NULL : fdopen(client, "w");

		if (!out)
			return unused;
		for (size_t slot = 0; slot < SLOTS; slot++) {
			uint64_t pair[2] = { addresses[slot] };

			if (!pair[0] && slot != USER_SLOT)
				continue;
			pair[1] = qemu_plugin_u64_sum(counter_of(slot));
			fwrite(pair, sizeof(pair), 1, out);
		}
		fclose(out);
	}
}

int qemu_plugin_install(uint64_t id, const void *info, int argc, char **argv)
{
	static const char KEY[] = "socket=";
	struct sockaddr_un name = { .sun_family = AF_UNIX };
	pthread_t thread;
	const char *path;

	(void)info;
	if (argc != 1 || strncmp(argv[0], KEY, strlen(KEY)) ||
	    strlen(argv[0]) - strlen(KEY) >= sizeof(name.sun_path)) {
		fputs("the instruction counter needs socket=PATH, with a short path\n", stderr);
		return -1;
	}
	path = argv[0] + strlen(KEY);
	strcpy(name.sun_path, path);
	unlink(path);
	listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (bind(listener, (struct sockaddr *)&name, sizeof(name)) || listen(listener, 8)) {
		perror(path);
		return -1;
	}
	addresses[SPARE_SLOT] = SPARE_ADDRESS;
	board = qemu_plugin_scoreboard_new(SLOTS * sizeof(uint64_t));
	qemu_plugin_register_vcpu_tb_trans_cb(id, translated);
	return pthread_create(&thread, NULL, serve, NULL);
}
