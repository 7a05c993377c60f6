#!/bin/sh
# Finishes the new root while its package lists are still there (mmdebstrap's
# customize hook). Arguments: the root, and this recipe's folder.
set -eu
root=$1 recipe=$2

. "$recipe/common.sh"

# The testbed boots with an initramfs of its own, so none is made here.
INITRD=No chroot "$root" apt-get install -y --no-install-recommends \
    -t "$backports" $(words packages-backports.txt)

# An example to build: the first that can be had. The mirror's index may name files that are gone,
# or not there yet, so older versions are tried as well; without any the guests make up their own.
example() {
    versions=$(chroot "$root" apt-cache showsrc "$1" | sed -n 's/^Version: //p' | sort -Vr)
    for version in $versions; do
        if chroot "$root" sh -ec "cd /usr/src && apt-get source --download-only $1=$version &&
            dpkg-source --no-check -x ${1}_${version#*:}.dsc"; then
            return 0
        fi
        rm -f "$root/usr/src/${1}_"*
    done
    return 1
}
for source in $(words sources.txt); do
    if example "$source"; then
        break
    fi
    echo "no version of the example $source can be had" >&2
done
