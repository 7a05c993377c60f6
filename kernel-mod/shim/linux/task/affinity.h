/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* What affinity.c offers to other shims. */
#ifndef HOLON_CPUS_SHIM_H
#define HOLON_CPUS_SHIM_H

#include "kpi.h"

/* Undoes kpi_cpu_bounds_set() for the calling task if the exec that it is in succeeds. */
void holon_cpu_bounds_lift_after_exec(void);

#endif
