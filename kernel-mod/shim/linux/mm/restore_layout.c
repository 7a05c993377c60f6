// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Builds the address space of a process that is restored from an image. */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/mm.h>
#include <linux/mman.h>
#include <linux/pagemap.h>
#include <linux/sched/mm.h>
#include <linux/uio.h>

#include "kpi.h"

/*
 * The restorer runs in user mode. It makes the system calls that have no exported equivalent, and
 * loads the FPU state without privileges. It executes the list of calls (ckpt::calls) at r12, and
 * reports the result with an ioctl on the control descriptor in ebx. On success, that ioctl does
 * not return here. The code uses no stack, and has to run on the oldest CPU.
 */
extern const u8 holon_restorer_start[], holon_restorer_end[];
asm(".pushsection .rodata\n"
    "holon_restorer_start:\n"
    "1:	mov	(%r12), %rax\n"
    "	mov	8(%r12), %rdi\n"
    "	mov	16(%r12), %rsi\n"
    "	mov	24(%r12), %rdx\n"
    "	mov	32(%r12), %r10\n"
    "	mov	40(%r12), %r8\n"
    "	xor	%r9d, %r9d\n"
    "	add	$48, %r12\n"
    "	cmp	$-2, %rax\n"
    "	ja	3f\n" /* END */
    "	je	2f\n" /* LOAD_VECTORS */
    "	cmp	$-3, %rax\n"
    "	je	5f\n" /* TOUCH */
    "	mov	%eax, %eax\n"
    "	syscall\n"
    "	testb	$1, -44(%r12)\n" /* MAY_FAIL */
    "	jnz	1b\n"
    "	mov	%rax, %rdi\n"
    "	test	%rax, %rax\n"
    "	js	3f\n"
    "	jnz	1b\n"
    "	cmpq	$435, -48(%r12)\n" /* 0 from clone3: a new thread */
    "	jne	1b\n"
    "	jmp	3f\n"
    "2:	test	%rsi, %rsi\n"
    "	jz	6f\n"
    "	fxrstor64 (%rdi)\n"
    "	jmp	1b\n"
    "6:	mov	$-1, %eax\n" /* all enabled XSAVE components */
    "	mov	$-1, %edx\n"
    "	xrstor64 (%rdi)\n"
    "	jmp	1b\n"
    "3:	mov	%rdi, %rdx\n"
    "4:	mov	$16, %eax\n" /* ioctl(fd, KPI_CTL_DONE, result) */
    "	mov	%ebx, %edi\n"
    "	mov	$0x4881, %esi\n"
    "	syscall\n"
    "	cmp	$-12, %rax\n" /* ENOMEM */
    "	je	4b\n"
    "	ud2\n"
    "5:	mov	(%rdi), %eax\n" /* on a fault, task/seccomp.c skips these two bytes */
    "	jmp	1b\n"
    "holon_restorer_end:\n"
    ".popsection\n");

int kpi_poke(u64 addr, const u8 *data, size_t len)
{
	int n = access_process_vm(current, addr, (void *)data, len, FOLL_WRITE | FOLL_FORCE);

	return n == (int)len ? 0 : -EFAULT;
}

static int read_whole(struct kpi_file *file, loff_t pos, struct iov_iter *to)
{
	while (iov_iter_count(to)) {
		const ssize_t done = vfs_iter_read((struct file *)file, to, &pos, 0);

		if (done <= 0)
			return done ?: -EIO;
		cond_resched();
	}
	return 0;
}

int kpi_fill_from(struct kpi_file *file, u64 position, u64 addr, u64 len)
{
	struct iov_iter to;
	int rc = import_ubuf(ITER_DEST, u64_to_user_ptr(addr), len, &to);

	if (rc)
		return rc;
	/*
	 * This saves an exception for each page, and visits a huge page only once. It takes no
	 * references. The read reports any failure.
	 */
	get_user_pages_unlocked(addr, len >> PAGE_SHIFT, NULL, FOLL_WRITE);
	return read_whole(file, position, &to);
}

int kpi_read_exact(struct kpi_file *file, u64 position, u8 *out, size_t len)
{
	struct kvec vec = { out, len };
	struct iov_iter to;

	iov_iter_kvec(&to, ITER_DEST, &vec, 1, len);
	return read_whole(file, position, &to);
}

int kpi_map(u64 start, u64 len, u64 prot, u64 flags, struct kpi_file *file, u64 page_off)
{
	unsigned long rc = vm_mmap((struct file *)file, start, len, prot,
				   flags | MAP_FIXED_NOREPLACE, page_off << PAGE_SHIFT);

	if (IS_ERR_VALUE(rc))
		return rc;
	return rc == start ? 0 : -EEXIST;
}

int kpi_unmap(u64 start, u64 len)
{
	return vm_munmap(start, len);
}

int kpi_restorer_map(u64 data_len, struct kpi_stub *out)
{
	const unsigned long flags = MAP_PRIVATE | MAP_ANONYMOUS;
	unsigned long addr = vm_mmap(NULL, 0, PAGE_SIZE, PROT_READ | PROT_EXEC, flags, 0);

	if (IS_ERR_VALUE(addr))
		return addr;
	out->code = addr;
	addr = vm_mmap(NULL, 0, data_len, PROT_READ | PROT_WRITE, flags, 0);
	if (IS_ERR_VALUE(addr))
		return addr;
	out->data = addr;
	return kpi_poke(out->code, holon_restorer_start, holon_restorer_end - holon_restorer_start);
}

/* Replaces mm->exe_file, which exec set to the image file, with the process's real executable. */
int kpi_exe_set(struct kpi_file *exe)
{
	struct mm_struct *mm = current->mm;
	struct file *new = (struct file *)exe, *old;
	int rc = exe_file_deny_write_access(new);

	if (rc)
		return rc;
	get_file(new);
	mmap_write_lock(mm);
	old = rcu_dereference_protected(mm->exe_file, true);
	rcu_assign_pointer(mm->exe_file, new);
	mmap_write_unlock(mm);
	if (old) {
		exe_file_allow_write_access(old);
		fput(old);
	}
	return 0;
}
