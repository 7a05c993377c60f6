#!/bin/sh
# sssd.sh start|stop: serves the user `carol` from SSSD, whose packages are unpacked.
set -eu
case $1 in
start)
    mkdir -p /etc/sssd /var/lib/extrausers
    echo 'carol:x:5000:5000::/home/carol:/bin/bash' >/var/lib/extrausers/passwd
    echo 'carol:x:5000:' >/var/lib/extrausers/group
    install -m 600 /dev/stdin /etc/sssd/sssd.conf <<END
[sssd]
services = nss
domains = lab

[domain/lab]
id_provider = proxy
proxy_lib_name = extrausers
auth_provider = none
# An emulated guest can be too busy for SSSD's watchdog.
timeout = 120

[nss]
timeout = 120
# It must not close a job's connection before that is saved.
client_idle_timeout = 3600
END
    systemd-run --quiet --collect --unit testbed-sssd --service-type notify \
        --property NotifyAccess=all --property TimeoutStartSec=5min sssd -i --logger=stderr
    sed -i.before -E 's/^(passwd|group):.*/& sss/' /etc/nsswitch.conf
    gpasswd --add carol holon
    install -d -o carol -g carol /home/carol
    ;;
stop)
    gpasswd --delete carol holon
    mv /etc/nsswitch.conf.before /etc/nsswitch.conf
    systemctl stop testbed-sssd
    rm -rf /home/carol /var/lib/sss/db/* /var/lib/sss/mc/*
    ;;
esac
sync
