#!/bin/sh
# Usage: KDIR=HEADERS symbols.sh OBJECT
# Fails with a list of the symbols that OBJECT needs and the kernel does not export to it. They
# depend on the kernel's inline functions and options, so they are known only after compiling.
# modpost names at most ten, and may be configured to only warn.
set -eu
undefined=$(nm --undefined-only "$1")
# The fifth column of Module.symvers is the namespace, and the module imports none.
missing=$(echo "$undefined" | awk '
	FILENAME == ARGV[1] { if ($5 == "") exported[$2]; next }
	$2 == "__this_module" || $2 == "_GLOBAL_OFFSET_TABLE_" { next }
	$1 == "U" && !($2 in exported) { print "  " $2 }
' "$KDIR/Module.symvers" -)
[ -n "$missing" ] || exit 0

remedy="Use another kernel, and report this list and the kernel's version to Holon's developers."
if grep -q '^CONFIG_TRIM_UNUSED_KSYMS=y$' "$KDIR/include/config/auto.conf"; then
	remedy="Build the kernel without CONFIG_TRIM_UNUSED_KSYMS."
fi
release=$(cat "$KDIR/include/config/kernel.release")
printf '%s\n' "holon: Linux $release does not export these symbols, which the module needs:" \
	"$missing" "$remedy" >&2
exit 1
