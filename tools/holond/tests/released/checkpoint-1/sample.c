// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The program in job.ckpt. When it gets SIGUSR1, it prints "after" and exits with status 42.
 * gcc -Os -static -nostdlib -fno-stack-protector -s -o sample sample.c
 */
#include <fcntl.h>
#include <signal.h>
#include <sys/file.h>
#include <sys/syscall.h>

static long call(long number, long a, long b, long c, long d)
{
	register long r10 __asm__("r10") = d;

	__asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10)
			 : "rcx", "r11", "memory");
	return number;
}

void _start(void)
{
	static char text[6];
	static int ends[2];
	const long mask = 1 << (SIGUSR1 - 1);
	const long file = call(SYS_open, (long)"result", O_WRONLY | O_CREAT, 0644, 0);

	call(SYS_rt_sigprocmask, SIG_BLOCK, (long)&mask, 0, sizeof(mask));
	call(SYS_flock, file, LOCK_EX, 0, 0);
	call(SYS_write, call(SYS_memfd_create, (long)"sample", 0, 0, 0), (long)"memfd", 5, 0);
	call(SYS_pipe, (long)ends, 0, 0, 0);
	call(SYS_write, ends[1], (long)"after\n", sizeof(text), 0);
	call(SYS_write, file, (long)"before\n", 7, 0);
	call(SYS_write, 1, (long)"before\n", 7, 0);
	call(SYS_rt_sigtimedwait, (long)&mask, 0, 0, sizeof(mask));
	call(SYS_read, ends[0], (long)text, sizeof(text), 0);
	call(SYS_write, file, (long)text, sizeof(text), 0);
	call(SYS_write, 1, (long)text, sizeof(text), 0);
	call(SYS_exit, 42, 0, 0, 0);
}
