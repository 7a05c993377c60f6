#!/bin/sh
# Replaces a guest root's kernel with the newest one of an earlier series that Holon supports.
# Argument: a copy of the guest root.
set -eu
root=$1
stock=$(basename "$root"/boot/vmlinuz-*)
stock=${stock#vmlinuz-}

chroot "$root" env -i PATH=/usr/sbin:/usr/bin LC_ALL=C DEBIAN_FRONTEND=noninteractive INITRD=No \
    sh -eux -s "$(echo "$stock" | cut -d . -f 1,2)" <<'END'
oldest=7.2
apt-get -q update </dev/null
earlier=$({
    printf '%s\n' "$1" "$oldest"
    apt-cache pkgnames linux-headers- | sed -n 's/^linux-headers-\([0-9].*-cloud-amd64\)$/\1/p'
} | sort -Vr | awk -v from="$1" -v to="$oldest" '$0 == to { exit } on; $0 == from { on = 1 }')
# The mirror's index may name files that are gone.
for release in $earlier; do
    if apt-get -q -y install --no-install-recommends \
        "linux-image-$release" "linux-headers-$release" </dev/null; then
        exec apt-get clean
    fi
done
echo "the mirror has no kernel from $oldest on that is older than $1" >&2
exit 1
END
rm -rf "$root/boot/vmlinuz-$stock" "$root/usr/lib/modules/$stock" "$root"/var/lib/apt/lists/*
# Scenarios copy the modules with scp, which would follow these links.
rm -f "$root"/usr/lib/modules/*/build "$root"/usr/lib/modules/*/source
