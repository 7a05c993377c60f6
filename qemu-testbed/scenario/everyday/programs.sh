#!/bin/sh
# programs.sh NAME: gives a common program some ordinary work in an empty directory. The output is
# the same in every run on one machine. Without a name, lists the programs.
set -eu

HEADERS=/usr/include/linux/netfilter_ipv4

use_bash() {
    bash <<'END'
set -e
trap 'echo caught' USR1
kill -USR1 $$
sleep 999 & sleeper=$!
diff <(seq 3) <(seq 4) || echo "diff ended with $?"
coproc cat
echo ~root >&"${COPROC[1]}"
read -r line <&"${COPROC[0]}"
kill $sleeper
wait $sleeper || echo "$line $HOSTNAME $?"
TIMEFORMAT=timed
time cat /dev/stdin <<<text
END
}

use_coreutils() {
    mkdir -p a/b
    seq 3000 | sort -r | tee a/b/numbers | sha256sum
    cp -a a c
    mv c/b/numbers c/moved
    ln -s moved c/link
    install -m 640 c/link installed
    ls -l --time-style=+ c/link installed
    dd if=/dev/zero bs=1k count=3 status=none | wc -c
    du -sb a
    df --output=fstype,size .
    timeout 0.1 sleep 999 || echo "timeout ended with $?"
    id
    rm -rv a
}

use_find() {
    find $HEADERS -type f -user root -print0 | sort -z | xargs -0 -P 2 -n 5 cksum | sort
    find $HEADERS -name 'ip_*' -execdir wc -l {} +
}

use_grep() {
    grep -rn struct $HEADERS | grep -P '\w+_info\b' | sort
}

use_sed() {
    seq 20 >numbers
    sed -i.old 's/1/one/; 5,15d' numbers
    cat numbers
}

use_awk() {
    seq 999 | awk '{ sum[$1 % 3] += $1 } END { for (it in sum) print it, sum[it] | "sort" }'
}

use_tar() {
    tar -czf headers.tar.gz -C $HEADERS .
    mkdir copy
    tar -xvvf headers.tar.gz -C copy
    diff -r $HEADERS copy
}

use_xz() {
    seq 20000 >numbers
    xz -1 -T2 --block-size=30000 numbers
    xz -dc numbers.xz | cksum
}

use_zstd() {
    seq 20000 >numbers
    zstd -q -T0 --rm numbers
    zstd -dc numbers.zst | cksum
}

use_make() {
    printf 'all: a b c\n\t@cat $^\na b c:\n\t@echo made $@ >$@\n' >Makefile
    make -j3
    make -q a
}

use_gcc() {
    printf '#include <stdio.h>\nint main(void) { return puts("hello") < 0; }\n' >hello.c
    gcc -O2 -o hello hello.c
    ./hello
    cksum hello
}

use_git() {
    export GIT_AUTHOR_DATE='2020-01-01 00:00Z' GIT_COMMITTER_DATE='2020-01-01 00:00Z'
    export EMAIL=user@localhost
    git init -q -b main first
    seq 9 >first/numbers
    git -C first add .
    git -C first -c user.name=User commit -m Numbers
    git clone -q "file://$PWD/first" second
    echo 10 >>second/numbers
    git -C second diff
}

use_curl() {
    perl -MIO::Socket::INET -e '
        $server = IO::Socket::INET->new(Listen => 1, LocalAddr => "127.0.0.1") or die $!;
        syswrite STDOUT, $server->sockport . "\n";
        $client = $server->accept;
        while (<$client>) { last if /^\r$/ }
        print $client "HTTP/1.0 200 OK\r\n\r\n", "page" x 20000' | {
        read -r port
        curl -sS -o page -w '%{http_code} %{remote_ip}\n' "http://localhost:$port/"
    }
    cksum page
}

use_rsync() {
    rsync -ai $HEADERS/ copy
    echo changed >copy/ip_tables.h
    touch copy/extra
    rsync -ai --delete $HEADERS/ copy
    diff -r $HEADERS copy
}

use_sqlite() {
    sqlite3 db 'create table t as select value from generate_series(1, 999)' \
        'pragma journal_mode = wal' 'delete from t where value % 2' 'select sum(value) from t' \
        'pragma integrity_check'
}

use_openssl() {
    openssl genpkey -algorithm ed25519 -out key
    openssl req -x509 -key key -subj /CN=example -out certificate
    openssl verify -CAfile certificate certificate
}

use_perl() {
    perl <<'END'
use Fcntl ':flock';
open my $file, '>', 'locked' or die $!;
flock $file, LOCK_EX or die $!;
my $child = fork or exec 'sleep', 999;
kill TERM => $child;
waitpid $child, 0;
print "$? ", scalar(() = times), ' ', scalar getpwuid $<, "\n";
print `seq 2`;
END
}

use_python() {
    python3 <<'END'
import asyncio, os, subprocess, syslog

async def shout(reader, writer):
    writer.write((await reader.readline()).upper())
    writer.close()

async def main():
    server = await asyncio.start_server(shout, "127.0.0.1", 0)
    reader, writer = await asyncio.open_connection("localhost", server.sockets[0].getsockname()[1])
    writer.write(b"hello\n")
    print(await reader.read())
    child = await asyncio.create_subprocess_exec("rev", stdin=-1, stdout=-1)
    print(await child.communicate(b"stressed\n"), child.returncode)

asyncio.run(main())
syslog.syslog("a test of everyday programs")
print(subprocess.check_output(["pwd"], cwd="/dev/shm"))
print(os.waitpid(os.fork() or os._exit(3), 0)[1])
END
}

use_node() {
    node <<'END'
const fs = require('fs'), net = require('net');
const server = net.createServer(client => client.end('hello')).listen(0, '127.0.0.1', () => {
    net.connect(server.address().port, '127.0.0.1').on('data', async data => {
        server.close();
        await fs.promises.writeFile('received', data);
        require('child_process').exec('rev received', (error, text) => console.log(error, text));
    });
});
END
}

use_java() {
    /usr/lib/jvm/default-java/bin/java -m jdk.jartool/sun.tools.jar.Main --create --verbose \
        --date 2020-01-01T00:00:00Z --file headers.jar -C $HEADERS .
    cksum headers.jar
}

if [ $# = 0 ]; then
    sed -n 's/^use_\(.*\)() {$/\1/p' "$0"
else
    "use_$1"
fi
