// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The image of this kernel's 64-bit vDSO. */
#include <linux/compat.h>
#include <linux/mm.h>
#include <asm/vdso.h>
#include <asm/vdso/vsyscall.h>

#include "kpi.h"

static const struct vdso_image *native_vdso;

/* The image is not exported, but the process that loads the module has it mapped. */
void kpi_vdso_find(void)
{
	if (current->mm && !in_compat_syscall())
		native_vdso = current->mm->context.vdso_image;
}

const u8 *kpi_vdso_image(size_t *len)
{
	*len = native_vdso ? native_vdso->size : 0;
	return native_vdso ? native_vdso->data : "";
}

u64 kpi_vdso_data_len(void)
{
	return __VDSO_PAGES * PAGE_SIZE;
}
