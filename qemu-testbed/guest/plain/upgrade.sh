#!/bin/sh
# Replaces a plain machine's kernel with the one from its mirror. Guests have no boot loader, so
# QEMU takes the kernel and the initramfs of an upgraded machine from this root.
# Argument: a copy of the plain root.
set -eu
root=$1
old=$(basename "$root"/boot/vmlinuz-*)

chroot "$root" env -i PATH=/usr/sbin:/usr/bin LC_ALL=C DEBIAN_FRONTEND=noninteractive \
    sh -eux <<'END'
sed -i 's/ main$/-backports&/' /etc/apt/sources.list
apt-get -q update </dev/null
apt-get -q -y install linux-image-amd64 linux-headers-amd64 </dev/null
END
rm -r "${root:?}/boot/$old" "$root/usr/lib/modules/${old#vmlinuz-}" "$root/srv/mirror"
