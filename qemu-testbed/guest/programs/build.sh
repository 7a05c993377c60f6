#!/bin/sh
# Fills the programs disk, which has a directory for each program. Arguments: a copy of the guest
# root, the disk's place in it, and a directory with the Debian packages.
set -eu
root=$1 top=$2 debs=$3
recipe=$(dirname "$0") tree=$1$2
umask 22

# Arguments: a name and conda packages. A node lists each file before a job's first drain or
# checkpoint, which is slow under emulation, so those go that no running program reads.
environment() {
    name=$1
    shift
    micromamba create --quiet --yes --no-pyc --prefix "$tree/$name" \
        --relocate-prefix "$top/$name" --override-channels --channel conda-forge "$@"
    cd "$tree/$name"
    rm -rf man share/doc share/info share/locale share/man share/terminfo share/zoneinfo \
        share/julia/test lib/terminfo lib/*.a lib/cmake lib/tcl* lib/tk* lib/itcl* lib/tdbc*
    find . -type d \( -name tests -o -name __pycache__ \) -prune -exec rm -r {} +
    [ "$name" = mpich ] || rm -rf include
}

# Arguments: a name and a script. The disk is read-only, so a guest would compile each module that
# has no bytecode at every start.
compile_imports() {
    cd "$tree/$1"/lib/python3.12
    rm -rf ensurepip idlelib lib2to3 pydoc_data test tkinter turtledemo site-packages/pip \
        site-packages/torch/include
    unshare --mount --propagation private chroot "$root" \
        sh -ec 'mount -t proc proc /proc; exec "$@"' - "$top/$1/bin/python" -I -c "$2"
}

environment torch python=3.12 pytorch-cpu 'libblas=*=*openblas' numpy
compile_imports torch '
import multiprocessing.popen_fork, multiprocessing.queues, multiprocessing.resource_sharer
import multiprocessing.synchronize, hmac, numpy.random, torch, torch.utils.data
model = torch.nn.Linear(1, 1)
for batch in torch.utils.data.DataLoader([torch.ones(1)]):
    model(batch).sum().backward()
    torch.optim.SGD(model.parameters()).step()'

environment dask python=3.12 distributed
compile_imports dask '
import multiprocessing.popen_spawn_posix, multiprocessing.queues, multiprocessing.synchronize
import dask.system, distributed, distributed.deploy.utils
with distributed.Client(processes=False, dashboard_address=None) as client:
    client.submit(abs, 1).result()'

environment mpich mpich

environment julia julia
rm -rf lib/perl5 share/julia/terminfo/[!vx]
# This library asks for an executable stack, which it does not need and which dlopen refuses since
# glibc 2.41. Clear PF_X in its PT_GNU_STACK header.
LC_ALL=C sed -i 's/Q\xe5td\x07/Q\xe5td\x06/' "$(realpath lib/libopenlibm.so)"

mkdir "$tree/open-mpi"
cd "$tree/open-mpi"
for deb in "$debs"/*.deb; do
    case ${deb##*/} in
    libopenmpi-dev_*) ;;
    *-dev_* | gfortran* | auto* | m4_* | libjs-*) continue ;;
    esac
    dpkg-deb -x "$deb" .
done
rm -rf usr/share/doc usr/share/info usr/share/locale usr/share/man usr/lib/systemd usr/lib/udev
# What the maintainer scripts would do.
for name in mpirun mpiexec mpicc; do
    ln -sf "$name.openmpi" "usr/bin/$name"
done
ln -s openmpi/lib/libmpi.so usr/lib/x86_64-linux-gnu
cp "$recipe/../software/link.py" .
chroot "$root" python3 -B "$top/open-mpi/link.py" add
