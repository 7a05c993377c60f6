#!/bin/bash
# pacemaker.sh STEP SCALE: sets up Pacemaker with PostgreSQL on DRBD, from unpacked packages.
# node1 and node2 have the copies, and node3 only votes. SCALE multiplies the default timeouts.
set -eu
scale=$2
bin=/usr/lib/postgresql/17/bin

# On every node.
start() {
    ldconfig
    groupadd -r haclient
    useradd -r -g haclient -d /var/lib/pacemaker hacluster
    chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker
    mkdir -p /run/resource-agents
    # The testbed cuts the power itself, so this stands for a power switch that takes no time.
    cat >/usr/sbin/fence_testbed <<'END'
#!/bin/sh
if grep -q '^action=metadata'; then
    echo '<resource-agent name="fence_testbed"><parameters/><actions>'
    printf '<action name="%s"/>' on off reboot monitor metadata
    echo '</actions></resource-agent>'
fi
END
    chmod +x /usr/sbin/fence_testbed
    cat >/etc/corosync/corosync.conf <<END
totem {
    version: 2
    cluster_name: testbed
    token: $((3000 * scale))
    token_coefficient: $((650 * scale))
    join: $((50 * scale))
}
logging {
    to_syslog: yes
}
quorum {
    provider: corosync_votequorum
}
nodelist {
$(printf 'node {\nname: node%s\nnodeid: %s\nring0_addr: 10.77.0.%s\n}\n' 1 1 1 2 2 2 3 3 3)
}
END
    systemctl start pacemaker
    until crm_mon --output-as xml | grep -c 'online="true"' | grep -qx 3; do sleep 3; done
}

# On node1 and node2.
mirror() {
    modprobe -a drbd loop
    mkdir -p /srv/pg /run/drbd/lock
    install -d -o postgres /run/postgresql
    fallocate -l 512M /var/tmp/pg.img
    losetup --direct-io=on --sector-size 512 /dev/loop7 /var/tmp/pg.img
    cat >/etc/drbd.d/pg.res <<END
resource pg {
    device /dev/drbd7; disk /dev/loop7; meta-disk internal;
    net {
        protocol C; timeout $((60 * scale)); connect-int $((10 * scale));
        ping-int $((10 * scale)); ping-timeout $((5 * scale));
    }
    on node1 { address 10.77.0.1:7789; }
    on node2 { address 10.77.0.2:7789; }
}
END
    drbdadm create-md --force pg
    drbdadm up pg
    drbdadm wait-connect pg
}

# On node1.
format() {
    drbdadm new-current-uuid --clear-bitmap pg/0
    drbdadm primary pg
    mkfs.ext4 -q -E nodiscard /dev/drbd7
    mount /dev/drbd7 /srv/pg
    chown postgres /srv/pg
    echo testbed >/var/tmp/pg.password
    (cd / && setpriv --reuid postgres --regid postgres --init-groups $bin/initdb -N --no-locale \
        --auth-local peer --auth-host scram-sha-256 --pwfile /var/tmp/pg.password /srv/pg/data)
    echo 'host all all samenet scram-sha-256' >>/srv/pg/data/pg_hba.conf
    printf "listen_addresses = '*'\njit = off\n" >>/srv/pg/data/postgresql.conf
    umount /srv/pg
    drbdadm secondary pg
}

# pairs ELEMENT ID NAME=VALUE...
pairs() {
    echo "<$1 id='$2'>"
    for pair in "${@:3}"; do
        echo "<nvpair id='$2-${pair%%=*}' name='${pair%%=*}' value='${pair#*=}'/>"
    done
    echo "</$1>"
}

# primitive PROVIDER AGENT INTERVAL NAME=VALUE..., with the interval that the agent recommends.
primitive() {
    echo "<primitive id='$2' class='ocf' provider='$1' type='$2'>"
    pairs instance_attributes "$2-options" "${@:4}"
    echo "<operations><op id='$2-monitor' name='monitor' interval='$(($3 * scale))s'/>"
    [ "$2" != drbd ] ||
        echo "<op id='promoted' name='monitor' role='Promoted' interval='$((10 * scale))s'/>"
    echo '</operations></primitive>'
}

configuration() {
    cat <<END
<configuration>
  <resources>
    <primitive id='power' class='stonith' type='fence_testbed'>
      $(pairs instance_attributes power-options 'pcmk_host_list=node1 node2 node3')
    </primitive>
    <clone id='mirror'>
      $(pairs meta_attributes mirror-meta promotable=true promoted-max=1 clone-max=2 notify=true)
      $(primitive linbit drbd 20 drbd_resource=pg)
    </clone>
    <group id='db'>
      $(primitive heartbeat Filesystem 20 device=/dev/drbd7 directory=/srv/pg fstype=ext4)
      $(primitive heartbeat IPaddr2 10 ip=10.77.0.120 cidr_netmask=24 nic=eth1)
      $(primitive heartbeat pgsql 30 pgctl=$bin/pg_ctl psql=$bin/psql pgdata=/srv/pg/data)
    </group>
  </resources>
  <constraints>
    <rsc_colocation id='with' rsc='db' with-rsc='mirror' with-rsc-role='Promoted' score='INFINITY'/>
    <rsc_order id='after' first='mirror' first-action='promote' then='db' then-action='start'/>
    <rsc_location id='no-db' rsc='db' node='node3' score='-INFINITY' resource-discovery='never'/>
    <rsc_location id='no-mirror' rsc='mirror' node='node3' score='-INFINITY'
                  resource-discovery='never'/>
    <rsc_location id='away' rsc='db' node='node2' score='-INFINITY'/>
  </constraints>
  <op_defaults>$(pairs meta_attributes timeouts timeout=$((60 * scale))s)</op_defaults>
</configuration>
END
}

# On one node. The database starts on node1.
configure() {
    configuration | cibadmin --modify --allow-create --xml-pipe
    crm_resource --wait
    crm_attribute --type rsc_defaults --name resource-stickiness --update 100
    cibadmin --delete --xml-text "<rsc_location id='away'/>"
}

"$1"
