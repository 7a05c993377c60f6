#!/bin/sh
# Gives a plain machine a kernel of the backports, and in /root/upgrade the packages of the newest.
# Arguments: the root, and the folder of the guests' recipe.
set -eu
root=$1 recipe=$2
. "$recipe/common.sh"

# Drivers of hardware that no guest has: depmod would read them for minutes under emulation.
{
    for folder in drivers sound; do
        echo "path-exclude=/usr/lib/modules/*/kernel/$folder/*"
    done
    for name in '*virtio*' 'net/net_failover*' 'net/wireguard*' 'virt/*'; do
        echo "path-include=/usr/lib/modules/*/kernel/drivers/$name"
    done
    echo force-unsafe-io
} >"$root/etc/dpkg/dpkg.cfg.d/testbed"
printf '%s\n' MODULES=list COMPRESS=gzip COMPRESSLEVEL=1 \
    >"$root/etc/initramfs-tools/conf.d/testbed"
printf '%s\n' virtio_pci virtio_blk ext4 >>"$root/etc/initramfs-tools/modules"

# get KERNEL [OPTION…]
get() {
    kernel=$1
    shift
    INITRD=No chroot "$root" apt-get install -y --no-install-recommends -t "$backports" "$@" \
        "linux-image-$kernel" "linux-headers-$kernel"
}

# The two newest standard kernels that are new enough and whose files the mirror has. If there is
# only one, machines begin with another flavour of it.
kernels=$({
    echo 7.2
    chroot "$root" apt-cache pkgnames linux-headers- |
        sed -n 's/^linux-headers-\([0-9][^-]*-amd64\)$/\1/p'
} | sort -Vr | sed '/^7\.2$/,$d')
new='' old=''
for each in $kernels; do
    if [ -z "$old" ] && get "$each" --download-only; then
        old=${new:+$each} new=${new:-$each}
    fi
done
[ -n "$new" ] || { echo "$backports has no standard kernel of 7.2 or newer" >&2; exit 1; }
get "${old:-${new%-amd64}-cloud-amd64}"
chroot "$root" apt-get clean
get "$new" --download-only
mkdir "$root/root/upgrade"
echo "$new" >"$root/root/upgrade/release"
mv "$root"/var/cache/apt/archives/*.deb "$root/root/upgrade"
