#!/bin/sh
# Fills the software disk. Arguments: a copy of the guest root, the disk's mount point in it, and a
# directory with the Debian packages.
set -eu
root=$1 top=$2 debs=$3
recipe=$(dirname "$0") tree=$1$2
umask 22

mkdir "$tree"
for deb in "$debs"/*.deb; do
    dpkg-deb -x "$deb" "$tree"
done
cd "$tree"
# The guests' services must not act on packages that were never configured.
rm -rf usr/share/doc usr/share/info usr/share/locale usr/share/man usr/lib/systemd usr/lib/udev \
    usr/lib/tmpfiles.d usr/lib/sysusers.d etc/init.d etc/profile.d

# What the maintainer scripts would do.
ln -s blas/libblas.so.3 lapack/liblapack.so.3 usr/lib/x86_64-linux-gnu
ln -s ../lib/jvm/default-java/bin/java usr/bin
cp usr/lib/R/etc/Renviron.ucf etc/R/Renviron
cp "$recipe/link.py" .
chroot "$root" python3 -B "$top/link.py" add
unshare --mount --propagation private chroot "$root" \
    sh -ec 'mount -t proc proc /proc; java -Xshare:dump'

version=$(chroot "$root" python3 -Bc 'import sys; print("%d.%d" % sys.version_info[:2])')
chroot "$root" python3 -B -m venv --without-pip "$top/venv"
# The host's pip knows the index. Older ones compare a wheel's requirement with their own Python.
python3 -m pip install --quiet --no-deps --no-compile --only-binary :all: --ignore-requires-python \
    --python-version "$version" --platform manylinux_2_28_x86_64 --platform manylinux2014_x86_64 \
    --target "venv/lib/python$version/site-packages" --requirement "$recipe/requirements.txt"
# A quarter of the files, and no program here uses them.
find venv -type d -name tests -prune -exec rm -r {} +
chroot "$root" python3 -B -m compileall -q -j0 -x /debugpy/_vendored/ "$top/venv"
