#!/bin/sh
# Replaces the kernel of a guest root with one built from Debian's source of the same series.
# Arguments: a copy of the guest root, this directory, the kernel's name (lockdep or debug), and a
# directory that keeps the build tree between runs.
set -eu
root=$1 recipe=$2 name=$3 tree=$4
set -- "$root"/boot/vmlinuz-*
stock=${1##*/vmlinuz-}
mkdir -p "$tree"
cp "$recipe/$name-kernel.config" "$tree/options"
mount -t proc proc "$root/proc"
mount --bind "$tree" "$root/mnt"

chroot "$root" env -i PATH=/usr/sbin:/usr/bin HOME=/root LC_ALL=C DEBIAN_FRONTEND=noninteractive \
    KBUILD_BUILD_USER=holon KBUILD_BUILD_HOST=testbed \
    sh -eux -s "linux-source-$(echo "$stock" | cut -d . -f 1,2)" "$name" <<'END'
apt-get -q update </dev/null
apt-get -q -y install --no-install-recommends flex bison libssl-dev libelf-dev </dev/null
cd /mnt
if [ ! -d linux ]; then
    apt-get -q download "$1" </dev/null
    dpkg-deb --fsys-tarfile "$1"_*.deb | tar -xO "./usr/src/$1.tar.xz" | tar -xJ
    rm "$1"_*.deb
    mv "$1" linux
fi
cd linux
if [ "$2" = lockdep ]; then
    # Only Debian exports this function. Without it, the module is built as for a mainline kernel.
    sed -i '/^EXPORT_SYMBOL.*(task_work_add/d' kernel/task_work.c
    make -s KCONFIG_ALLCONFIG=../options allnoconfig
else
    make -s x86_64_defconfig
    scripts/kconfig/merge_config.sh -m .config ../options
    make -s olddefconfig
fi
# Kconfig silently drops an option that was renamed or lacks a dependency.
grep '^CONFIG_' ../options | grep -vxFf .config | sed 's/^/option not set: /'
make -s -j"$(nproc)" bzImage modules
release=$(make -s kernelrelease)
make -s modules_install
make -s run-command \
    KBUILD_RUN_COMMAND="+scripts/package/install-extmod-build /usr/src/linux-headers-$release"
cp arch/x86/boot/bzImage "/boot/vmlinuz-$release"
cp .config "/boot/config-$release"
apt-get clean
END
umount "$root/proc" "$root/mnt"
rm -rf "$root/boot/vmlinuz-$stock" "$root/usr/lib/modules/$stock" "$root"/var/lib/apt/lists/*
