#!/bin/sh
# Makes the package DIR/conda.deb, which has a conda environment at its top. Arguments: DIR, and the
# prefix at which the guests unpack it.
set -eu
dir=$1 prefix=$2
umask 22

micromamba create --quiet --yes --root-prefix "$dir/cache" --prefix "$dir/files" \
    --relocate-prefix "$prefix" --always-copy --override-channels --channel conda-forge \
    python=3.12 six zstd
cd "$dir/files"
# An emulated guest is slow to unpack files, and no scenario uses these.
rm -rf include man share lib/*.a lib/libpython* lib/tcl* lib/tk* lib/itcl* lib/tdbc*
(cd lib/python3.12 && rm -rf ensurepip idlelib lib2to3 pydoc_data test tkinter turtledemo \
    site-packages/pip* site-packages/setuptools* site-packages/_distutils_hack site-packages/*.pth)
# It is slow to compile modules, too.
bin/python3 -I -c 'import decimal, lzma, pathlib, shutil, signal, six, subprocess'
mkdir DEBIAN
echo 'Package: conda' >DEBIAN/control
dpkg-deb --nocheck -Zzstd -z3 -b . ../conda.deb
cd ..
rm -r cache files
