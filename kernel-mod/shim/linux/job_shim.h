/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* What other shims need to know about the jobs that are registered on this node. */
#ifndef HOLON_JOB_SHIM_H
#define HOLON_JOB_SHIM_H

#include <linux/sched.h>

#include "kpi.h"

bool holon_in_job(struct task_struct *task); /* does not sleep */
/* Fills in the facts about the namespaces of the job that has this init. */
void holon_job_facts(struct task_struct *init, struct kpi_facts *f);

#endif
