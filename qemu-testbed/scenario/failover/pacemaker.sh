#!/bin/bash
# pacemaker.sh STEP SCALE: sets up Pacemaker with PostgreSQL on DRBD, from unpacked packages.
# node1 and node2 have the copies, and node3 only votes. SCALE multiplies the default timeouts.
set -Eeu
trap 'echo "pacemaker.sh:$LINENO: $BASH_COMMAND failed after $SECONDS s" >&2' ERR
scale=$2
bin=/usr/lib/postgresql/17/bin

# await SECONDS COMMAND...
await() {
    local end=$((SECONDS + $1))
    until "${@:2}"; do
        [ $SECONDS -lt $end ] || { echo "timed out after $1 s: ${*:2}" >&2 && exit 1; }
        sleep 3
    done
}

start() {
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
    wait_for_all: 1
}
nodelist {
$(printf 'node {\nname: node%s\nnodeid: %s\nring0_addr: 10.77.0.%s\n}\n' 1 1 1 2 2 2 3 3 3)
}
END
    systemctl start pacemaker
}

# The disk and the file system are those that `clusterctl volume create` makes.
mirror() {
    local disk
    modprobe -a drbd loop
    mkdir -p /srv/pg /run/drbd/lock
    install -d -o postgres /run/postgresql
    fallocate -l 512M /var/tmp/pg.img
    disk=$(losetup -f --show --direct-io=on --sector-size 512 /var/tmp/pg.img)
    cat >/etc/drbd.d/pg.res <<END
resource pg {
    device /dev/drbd7; disk $disk; meta-disk internal;
    net {
        protocol C; timeout $((60 * scale)); connect-int 2; socket-check-timeout 5;
        ping-int $((10 * scale)); ping-timeout $((5 * scale));
    }
    on node1 { address 10.77.0.1:7789; }
    on node2 { address 10.77.0.2:7789; }
}
END
    drbdmeta --force 7 v08 "$disk" internal create-md
    drbdadm adjust pg
    await 90 grep -q cs:Connected /proc/drbd
}

# The database has the settings of the packaged postgresql.toml.
format() {
    drbdsetup new-current-uuid --clear-bitmap 7
    drbdsetup primary 7
    mkfs.ext4 -q -F -b4096 -m0 -Enodiscard /dev/drbd7
    mount /dev/drbd7 /srv/pg
    chown postgres /srv/pg
    echo testbed >/var/tmp/pg.password
    env -C / LANG=C.UTF-8 setpriv --reuid postgres --regid postgres --init-groups $bin/initdb \
        --auth-local peer --auth-host scram-sha-256 --pwfile /var/tmp/pg.password --no-sync \
        -c 'listen_addresses=*' -c jit=off -c recovery_init_sync_method=syncfs /srv/pg/data
    echo 'host all all samenet scram-sha-256' >>/srv/pg/data/pg_hba.conf
    umount /srv/pg
    await 30 drbdsetup secondary 7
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

# Emulation alone exceeds the load at which Pacemaker slows itself down, so that is turned off.
configuration() {
    cat <<END
<configuration>
  <crm_config>$(pairs cluster_property_set options load-threshold=0%)</crm_config>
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
      $(primitive heartbeat pgsql 30 pgctl=$bin/pg_ctl psql=$bin/psql pgdata=/srv/pg/data \
        logfile=/var/tmp/pg.log)
    </group>
  </resources>
  <constraints>
    <rsc_colocation id='with' rsc='db' with-rsc='mirror' with-rsc-role='Promoted' score='INFINITY'/>
    <rsc_order id='after' first='mirror' first-action='promote' then='db' then-action='start'/>
    <rsc_location id='no-db' rsc='db' node='node3' score='-INFINITY' resource-discovery='never'/>
    <rsc_location id='no-mirror' rsc='mirror' node='node3' score='-INFINITY'
                  resource-discovery='never'/>
    <rsc_location id='switch' rsc='power' node='node3' score='INFINITY'/>
  </constraints>
  <rsc_defaults>$(pairs meta_attributes stay resource-stickiness=100)</rsc_defaults>
  <op_defaults>$(pairs meta_attributes timeouts timeout=$((60 * scale))s)</op_defaults>
</configuration>
END
}

are_online() {
    [ "$(cibadmin --query --scope status | grep -c 'join="member"')" = 3 ]
}

is_listening() {
    timeout 1 bash -c ': </dev/tcp/10.77.0.120/5432' 2>/dev/null
}

# On all nodes at once.
prepare() {
    [ "$HOSTNAME" = node3 ] || mirror
    [ "$HOSTNAME" != node1 ] || format
    start
}

# This step and the next run on node3.
configure() {
    await 300 are_online
    configuration | cibadmin --modify --allow-create --xml-pipe
}

# Waits until the cluster is at rest, and prints the database's node.
home() {
    # Pacemaker's own wait runs the scheduler all the time, which would slow the guests down.
    await 600 is_listening
    crm_resource --wait --timeout 240s >&2
    crm_resource --locate --quiet --resource pgsql
}

# What this node has done, and when.
steps() {
    journalctl -u corosync -u pacemaker --no-hostname |
        grep -E 'TOTEM|Result of [^mn]|was terminated|error:|crit:' | tail -n 30 | cut -c8-170
}

describe() {
    timeout 30 crm_mon --one-shot --inactive --failcounts --show-node-attributes || :
    tail -n 8 /proc/drbd /var/tmp/pg.log || :
    journalctl --no-hostname -p notice -n 40 | cut -c8-200
}

"$1"
