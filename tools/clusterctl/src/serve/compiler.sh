#!/bin/sh
# Runs the compiler with this file's name, and has it record the client's paths.
own=${0%/*}:
# Otherwise this would find itself, and so would ccache.
while [ "${PATH#*"$own"}" != "$PATH" ]; do
    PATH=${PATH%%"$own"*}${PATH#*"$own"}
done
exec "${0##*/}" ${HOLON_PREFIX_MAP:+"-ffile-prefix-map=$HOLON_PREFIX_MAP"} "$@"
