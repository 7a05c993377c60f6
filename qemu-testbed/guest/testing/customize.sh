#!/bin/sh
# Finishes the root with Debian testing (mmdebstrap's customize hook). Argument: the root.
set -eu
root=$1

chroot "$root" systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer \
    fstrim.timer e2scrub_all.timer getty@tty1.service
chroot "$root" systemctl enable ssh.service
chroot "$root" passwd -d root
# As in common.sh: the testbed's own connections as root get no logind session.
sed -i '/pam_systemd\.so/i session [success=1 default=ignore] pam_succeed_if.so quiet uid = 0' \
    "$root/etc/pam.d/common-session"
