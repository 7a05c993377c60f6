/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Between the shims that know of security modules. */
#ifndef HOLON_SANDBOX_SHIM_H
#define HOLON_SANDBOX_SHIM_H

#include <linux/cred.h>

#include "kpi.h"

struct holon_sandbox {
	const void *domain; /* NULL: it has none, or one of which not all is known */
	struct kpi_sandbox denied;
	u64 begun_ns;
};

/* Whether security modules treat it otherwise than the plain one in that domain, or in none. */
bool holon_is_confined(const struct cred *task, const struct cred *plain, const void *domain);
/* What a process has made for itself, if it was like the plain one before. */
struct holon_sandbox holon_sandbox_of(struct task_struct *task, const struct cred *plain);
void holon_sandbox_forget(void); /* own, as the process ends */
/* Without the kernel's tracepoints no sandbox is known. */
void holon_sandbox_init(void);
void holon_sandbox_fini(void); /* when nobody calls the others any more */

#endif
