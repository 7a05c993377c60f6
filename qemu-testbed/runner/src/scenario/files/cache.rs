//! Scenarios for the pages that a node does not fetch from the home: those in its content cache,
//! and those of its own files.

use std::time::Duration;

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::counters;
use crate::support::scenario::{long, quick, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    quick("files-cache", cache),
    long("files-cache-headers", headers),
    long("files-cache-compiler", compiler),
    long("speed-file-pages", speed),
];

/// The node that the jobs are started on. It is not node1, because one scenario reboots it.
const HOME: usize = 3;
const NODE: usize = 2;
const DIR: &str = "/var/tmp/contents";
const JOB_MAX: Duration = Duration::from_secs(600);
const MB: u64 = 1 << 20;

/// Runs a shell command in a new job of the user's on [`NODE`], and returns its output. A
/// balanced job could go home, and read its files there.
fn in_new_job(cluster: &Cluster, line: &str) -> Result<String> {
    let script = format!("cd {DIR}; until [ -e go ]; do :; done; ({line}) >out 2>&1");
    cluster.sh(HOME, &format!("rm -f {DIR}/go {DIR}/out"))?;
    let job = cluster.run(HOME, &format!("--no-balance -- sh -c {}", quote(&script)))?;
    cluster.migrate(&cluster.find(HOME, job, "sh")?, NODE)?;
    cluster.sh(HOME, &format!(": >{DIR}/go"))?;
    cluster.ended(HOME, job, JOB_MAX)?;
    // The job's pages enter the cache when its mount is shut down.
    eventually("the job's mount to go", SOON, || {
        Ok((cluster.sh(NODE, "ls /sys/class/bdi | grep -c holonfs || true")? == "0").then_some(()))
    })?;
    cluster.sh(HOME, &format!("cat {DIR}/out"))
}

fn at_home(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.sh(HOME, &as_user(&format!("cd {DIR} && ({line}) 2>&1")))
}

/// Checks that a command prints the same in a new job on [`NODE`] as at home, and returns that.
fn same_as_at_home(cluster: &Cluster, line: &str) -> Result<String> {
    let (there, here) = (in_new_job(cluster, line)?, at_home(cluster, line)?);
    ensure!(there == here, "`{line}` prints\n{there}\non node{NODE}, and at home\n{here}");
    Ok(here)
}

/// Returns by how much `act` raises some counters of holonfs on [`NODE`].
fn counted<const N: usize>(
    cluster: &Cluster,
    names: [&str; N],
    act: impl FnOnce() -> Result<String>,
) -> Result<[u64; N]> {
    let read = |name| counters::read(cluster, NODE, &format!("tree/{name}"));
    let before = names.into_iter().map(read).collect::<Result<Vec<_>>>()?;
    act()?;
    let mut raised = [0; N];
    for ((raised, name), before) in raised.iter_mut().zip(names).zip(before) {
        *raised = read(name)? - before;
    }
    Ok(raised)
}

fn in_new_directory(cluster: &mut Cluster, act: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    let remove = |cluster: &Cluster| {
        let line = format!("rm -rf {DIR} /dev/shm/*.h");
        [HOME, NODE].into_iter().try_for_each(|node| cluster.sh(node, &line).map(drop))
    };
    remove(cluster)?;
    cluster.sh(HOME, &format!("install -d -o user {DIR}"))?;
    act(cluster)?;
    remove(cluster)
}

/// Sets the cache's limit for a moment, and returns the pages that it holds then.
fn pages_with_limit(cluster: &Cluster, megabytes: u64) -> Result<u64> {
    let line = format!(
        "cd /proc/sys/holon/tree && read usual <cache_max_mb && echo {megabytes} >cache_max_mb && \
         cat cache_pages && echo $usual >cache_max_mb"
    );
    Ok(cluster.sh(NODE, &line)?.parse()?)
}

/// Pages outlive their job, equal local files are used, and the cache gives its memory back.
fn cache(cluster: &mut Cluster) -> Result<()> {
    in_new_directory(cluster, |cluster| {
        let files = "yes | head -c 1M | tee equal differs private >remote";
        at_home(cluster, files)?;
        let spoil = "printf n | dd of=differs bs=1 seek=1000000 conv=notrunc status=none";
        let own = format!("{files} && rm remote && chmod 600 private && {spoil}");
        cluster.sh(NODE, &format!("mkdir {DIR} && cd {DIR} && {own}"))?;
        let read = || same_as_at_home(cluster, "cksum equal differs private remote");
        let [sent, local, differs] =
            counted(cluster, ["read_bytes", "local_bytes", "local_differs"], read)?;
        ensure!((2 * MB..2 * MB + MB / 2).contains(&sent), "the first job received {sent} bytes");
        ensure!(local > MB && differs == 1, "{local} local bytes, {differs} files differ");
        let [sent, copied, reused] =
            counted(cluster, ["read_bytes", "cached_bytes", "reused_bytes"], read)?;
        let cached = copied + reused;
        ensure!(sent == 0 && cached >= 4 * MB, "the second job: {sent} sent, {cached} cached");
        // The home reuses its digests, but those of a changed file must not confirm the old copy.
        at_home(cluster, "printf n | dd of=equal bs=1 seek=500000 conv=notrunc status=none")?;
        pages_with_limit(cluster, 0)?;
        let before = counters::read(cluster, HOME, "tree/digests_reused")?;
        read()?;
        let reused = counters::read(cluster, HOME, "tree/digests_reused")? - before;
        ensure!(reused >= 10, "the home has reused only {reused} digests");
        // The file keeps its content, and the cache its pages.
        cluster.sh(HOME, &format!("chown root {DIR}/remote && chmod 600 {DIR}/remote"))?;
        let denied = in_new_job(cluster, "cksum remote")?;
        ensure!(denied.contains("Permission denied"), "another user's file: {denied}");
        let pages = pages_with_limit(cluster, 2)?;
        ensure!((1..=512).contains(&pages), "{pages} pages with a limit of 2 MB");
        cluster.sh(NODE, "echo 1 >/proc/sys/vm/drop_caches")?;
        let left = counters::read(cluster, NODE, "tree/cache_pages")?;
        ensure!(left < pages, "the kernel has reclaimed none of {pages} pages");
        Ok(())
    })
}

fn speed(cluster: &mut Cluster) -> Result<()> {
    in_new_directory(cluster, |cluster| {
        reads_ahead(cluster)?;
        second_build(cluster)
    })
}

/// A sequential reader finds its pages requested already, and never gets stale ones that way.
fn reads_ahead(cluster: &Cluster) -> Result<()> {
    const READER: &str = include_str!("../../../../scenario/files/ahead.py");
    at_home(cluster, "head -c 8M /dev/urandom >random && head -c 8M /dev/zero >large")?;
    let names = ["ahead_bytes", "read_bytes"];
    let [ahead, sent] = counted(cluster, names, || same_as_at_home(cluster, "cksum random"))?;
    ensure!(ahead >= 6 * MB && sent < 9 * MB, "of 8 MiB, {ahead} bytes were early, {sent} sent");
    let write = "until [ -e halfway ]; do sleep 0.5; done; \
                 head -c 8M /dev/zero | tr '\\0' '\\377' 1<>large; rmdir halfway";
    let writer = cluster.begin(HOME, &format!("cd {DIR} && timeout 200 sh -c {}", quote(write)))?;
    let said = in_new_job(cluster, &format!("python3 -IS -c {}", quote(READER)))?;
    ensure!(said == "ok", "{said}");
    writer.finish().map(drop)
}

/// The second job takes over the compiler's pages, and the kernel can still reclaim them.
fn second_build(cluster: &Cluster) -> Result<()> {
    const SOURCES: &str = "mkdir src && echo 'pub fn f(x: u8) -> u8 { x / 3 }' >src/lib.rs && \
                           printf '[package]\\nname=\"a\"\\nedition=\"2021\"\\n' >Cargo.toml";
    const BUILD: &str = "cargo build -q --offline --release && cksum target/release/liba.rlib";
    at_home(cluster, SOURCES)?;
    cluster.sh(NODE, "echo 1 >/proc/sys/vm/drop_caches")?;
    let first = in_new_job(cluster, BUILD)?;
    ensure!(first.ends_with("liba.rlib"), "the first build: {first}");
    at_home(cluster, "rm -r target")?;
    let names = ["reused_bytes", "cached_bytes", "local_bytes", "read_bytes"];
    let [reused, copied @ ..] = counted(cluster, names, || {
        let second = in_new_job(cluster, BUILD)?;
        ensure!(second == first, "the first build made {first}, and the second {second}");
        Ok(second)
    })?;
    println!("The second build reused {reused} bytes, and copied {copied:?}.");
    ensure!(reused > 50 * MB, "only {reused} bytes were reused");
    ensure!(copied.iter().sum::<u64>() <= 20_000_000, "{:?} are {copied:?}", &names[1..]);
    // This fails if it frees less, which it always does.
    cluster.capture(NODE, "echo 1G swappiness=0 >/sys/fs/cgroup/memory.reclaim")?;
    let left = counters::read(cluster, NODE, "tree/cache_pages")? * 4096;
    ensure!(left < reused / 2, "reclaim has left {left} bytes in the cache");
    Ok(())
}

fn write_sources(cluster: &Cluster, digit: u8) -> Result<String> {
    let line = format!(
        "echo 'int a = {digit};' >a.h && echo 'int b = {digit};' >/dev/shm/b.h && \
         touch -d @9 a.h && printf '#include \"%s\"\\n' a.h /dev/shm/b.h >a.c"
    );
    at_home(cluster, &line)
}

/// A header changes between two builds, in ways that leave its size and modification time alone.
fn headers(cluster: &mut Cluster) -> Result<()> {
    const BUILD: &str = "gcc -S -o - a.c";
    const STORE: &str = "python3 -IS -c 'import mmap, sys; f = open(sys.argv[1], \"r+b\"); \
                         m = mmap.mmap(f.fileno(), 0); m[8] += 1'";
    in_new_directory(cluster, |cluster| {
        write_sources(cluster, 1)?;
        let mut last = same_as_at_home(cluster, BUILD)?;
        let [sent] = counted(cluster, ["read_bytes"], || in_new_job(cluster, BUILD))?;
        ensure!(sent == 0, "an unchanged build received {sent} bytes, so the cache is not in use");
        let mut has_changed = |cluster: &Cluster, how: &str| {
            let new = same_as_at_home(cluster, BUILD)?;
            ensure!(std::mem::replace(&mut last, new) != last, "`{how}` has changed nothing");
            Ok(())
        };
        for change in [
            "echo 'int a = 2;' 1<>a.h && touch -d @9 a.h",
            &format!("{STORE} a.h && touch -d @9 a.h"),
            // On tmpfs, a store to a page that was read first changes no timestamp at all.
            &format!("{STORE} /dev/shm/b.h"),
            "echo 'int a = 4;' >new && touch -d @9 new && mv new a.h",
        ] {
            at_home(cluster, change)?;
            has_changed(cluster, change)?;
        }
        // The node comes back with a new disk, on which the inode numbers repeat.
        cluster.kill(HOME)?;
        cluster.start(HOME)?;
        cluster.sh(HOME, &format!("install -d -o user {DIR}"))?;
        write_sources(cluster, 5)?;
        has_changed(cluster, "a reboot")
    })
}

/// A node has another compiler under the same path, with the same size and modification time.
fn compiler(cluster: &mut Cluster) -> Result<()> {
    const BUILD: &str = "echo 'int a;' | gcc -xc -S -o - -";
    const PATCH: &str = "import sys; data = open(sys.argv[1], 'rb').read(); \
                         open('cc1', 'wb').write(data.replace(b'GCC: ', b'BAD: '))";
    in_new_directory(cluster, |cluster| {
        let cc1 = cluster.sh(NODE, "gcc -print-prog-name=cc1")?;
        let replace = format!(
            "mkdir {DIR} && cd {DIR} && python3 -IS -c {} {cc1} && chmod 755 cc1 && \
             touch -r {cc1} cc1 && mount --bind cc1 {cc1}",
            quote(PATCH)
        );
        cluster.sh(NODE, &replace)?;
        let own = cluster.sh(NODE, BUILD);
        pages_with_limit(cluster, 0)?;
        let counts = counted(cluster, ["local_differs"], || same_as_at_home(cluster, BUILD));
        eventually("the compiler to be unmounted", SOON, || {
            Ok(cluster.capture(NODE, &format!("umount {cc1}"))?.status.success().then_some(()))
        })?;
        ensure!(own?.contains("BAD: "), "the node's own compiler does not differ");
        ensure!(counts? == [1], "the difference was not counted");
        Ok(())
    })
}
