#!/bin/sh
# Exports a disk of node3 with the kernel's iSCSI target (LIO), and connects other nodes to it.
# Usage: iscsi.sh export | login | logout | unexport
# It uses configfs directly, because targetcli needs many seconds to start under emulation.
set -eu
name=iqn.2026-01.test.holon
image=/var/tmp/shared-disk.img
store=/sys/kernel/config/target/core/fileio_0/shared
group=/sys/kernel/config/target/iscsi/$name:disk/tpgt_1
disk=/dev/disk/by-path/ip-10.77.0.3:3260-iscsi-$name:disk-lun-0

case $1 in
export)
    # The target saves the reservations here.
    mkdir -p /etc/target/pr
    modprobe -a target_core_file iscsi_target_mod
    mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
    truncate -s 64M $image
    mkdir -p $store
    printf %s "fd_dev_name=$image,fd_dev_size=$((64 << 20))" >$store/control
    echo 1 >$store/enable
    echo 5f0c1d2e-0000-4000-8000-000000000001 >$store/wwn/vpd_unit_serial
    mkdir -p $group/lun/lun_0 $group/np/10.77.0.3:3260
    ln -s $store $group/lun/lun_0/disk
    for node in node1 node2; do
        mkdir -p "$group/acls/$name:$node/lun_0"
        ln -s $group/lun/lun_0 "$group/acls/$name:$node/lun_0/disk"
    done
    echo 0 >$group/attrib/authentication
    echo 1 >$group/enable
    ;;
login)
    modprobe -a iscsi_tcp sd_mod
    echo "InitiatorName=$name:$(uname -n)" >/etc/iscsi/initiatorname.iscsi
    iscsid
    iscsiadm -m node -T $name:disk -p 10.77.0.3 -o new >&2
    iscsiadm -m node -T $name:disk --login >&2
    udevadm wait --timeout 60 $disk
    echo $disk
    ;;
logout)
    iscsiadm -m node -T $name:disk --logout
    iscsiadm -m node -T $name:disk -o delete
    iscsiadm -k 0
    ;;
unexport)
    echo 0 >$group/enable
    rm "$group"/acls/*/lun_0/disk
    rmdir "$group"/acls/*/lun_0 "$group"/acls/* "$group"/np/*
    rm $group/lun/lun_0/disk
    rmdir $group/lun/lun_0 $group "${group%/*}" $store
    ;;
esac
