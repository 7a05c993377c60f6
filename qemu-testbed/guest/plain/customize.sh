#!/bin/sh
# Gives a plain machine a kernel of the backports that is not the newest. Guests reach no network,
# so it also gets a mirror on its disk, with the newest kernel and what Holon's packages need.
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
# The testbed boots with an initramfs of its own.
rm "$root/etc/kernel/postinst.d/initramfs-tools"

# get ARGUMENT…
get() { chroot "$root" apt-get install -y --no-install-recommends "$@"; }

# publish SUITE [FIELD…] moves the downloaded packages into a suite of the mirror.
publish() {
    suite=$1
    shift
    dist=$root/srv/mirror/dists/$suite index=main/binary-amd64/Packages
    mkdir -p "$dist/${index%/*}" "$root/srv/mirror/pool/$suite"
    mv "$root"/var/cache/apt/archives/*.deb "$root/srv/mirror/pool/$suite"
    chroot "$root" env -C /srv/mirror dpkg-scanpackages "pool/$suite" >"$dist/$index"
    sum=$(sha256sum <"$dist/$index")
    printf '%s\n' "Suite: $suite" "Codename: $suite" "Date: $(date -Ru -d yesterday)" \
        'Architectures: amd64' 'Components: main' "$@" 'SHA256:' \
        " ${sum%% *} $(wc -c <"$dist/$index") $index" >"$dist/Release"
}

# The machine begins with the supported kernel before the one that the guide installs. The mirror's
# index may name files that are gone. If none is left, it begins with another flavour.
new=$(chroot "$root" apt-cache -t "$backports" depends linux-headers-amd64 |
    sed -n 's/^ *Depends: linux-headers-//p')
[ -n "$new" ] || { echo "$backports has no standard kernel" >&2; exit 1; }
earlier=$({
    echo 7.2
    chroot "$root" apt-cache pkgnames linux-headers- |
        sed -n 's/^linux-headers-\([0-9][^-]*-amd64\)$/\1/p'
} | sort -Vr | awk -v from="$new" '$0 == "7.2" { exit } on; $0 == from { on = 1 }')
for old in $earlier "${new%-amd64}-cloud-amd64"; do
    if get -t "$backports" --download-only "linux-image-$old" "linux-headers-$old"; then
        break
    fi
done
get -t "$backports" "linux-image-$old" "linux-headers-$old"
chroot "$root" apt-get clean

get --download-only -t "$backports" linux-image-amd64 linux-headers-amd64
publish "$backports" 'NotAutomatic: yes' 'ButAutomaticUpgrades: yes'
get --download-only dkms wireguard-tools drbd-utils
publish "${backports%-backports}"
echo "deb [trusted=yes] file:/srv/mirror ${backports%-backports} main" >"$list"
