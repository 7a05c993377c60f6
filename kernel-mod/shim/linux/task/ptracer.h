/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* The setup of the probe for PR_SET_PTRACER, for module.c. */
#ifndef HOLON_PTRACER_SHIM_H
#define HOLON_PTRACER_SHIM_H

void holon_ptracer_init(void);
void holon_ptracer_exit(void);

#endif
