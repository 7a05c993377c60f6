#!/bin/sh
# depth.sh LISTING NAME LIMIT: refuses an object in which the frames below the function whose symbol
# has NAME in it can add up to more than LIMIT bytes: a fault may come deep in a system call, and
# the network's own code is still below. Calls through pointers are not followed.
# LISTING is the output of `objdump -dr --no-show-raw-insn`.
set -eu
awk -v name="$2" -v limit="$3" '
function hex(text,   i, value) {
	value = 0
	for (i = 1; i <= length(text); i++)
		value = value * 16 + index("0123456789abcdef", substr(text, i, 1)) - 1
	return value
}
function depth(f,   i, below, most) {
	if (f in known)
		return known[f]
	known[f] = 0
	most = 0
	for (i = 1; i <= count[f]; i++) {
		below = depth(call[f, i])
		if (below > most) {
			most = below
			next_of[f] = call[f, i]
		}
	}
	return known[f] = frame[f] + most
}
/^[0-9a-f]+ <.*>:$/ { f = substr($2, 2, length($2) - 3); frame[f] = 8 }
/\tpush / { frame[f] += 8 }
/\tsub +\$0x[0-9a-f]+,%rsp/ {
	match($0, /\$0x[0-9a-f]+/)
	frame[f] += hex(substr($0, RSTART + 3, RLENGTH - 3))
}
/R_X86_64_(PLT32|PC32)/ {
	sub(/^\.text\./, "", $3)
	sub(/[-+]0x[0-9a-f]+$/, "", $3)
	call[f, ++count[f]] = $3
}
END {
	for (f in frame)
		if (index(f, name) && depth(f) > worst) {
			worst = depth(f)
			root = f
		}
	if (worst == 0) {
		print "no function has " name " in its symbol"
		exit 1
	}
	if (worst <= limit)
		exit 0
	print "frames of " worst " bytes in all:"
	for (f = root; f in frame; f = next_of[f])
		print "  " frame[f] " " f
	exit 1
}' <"$1"
