/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* The setup of the fence's timer, for module.c. */
#ifndef HOLON_FENCE_SHIM_H
#define HOLON_FENCE_SHIM_H

void holon_fence_init(void);
void holon_fence_exit(void);

#endif
