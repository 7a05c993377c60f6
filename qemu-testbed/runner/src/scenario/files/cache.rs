//! Scenarios for the pages that a node does not fetch from the home: those in its content cache,
//! and those of its own files.

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::counters;
use crate::support::scenario::{long, quick, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    quick("files-cache", cache),
    long("files-cache-headers", headers),
    long("files-cache-compiler", compiler),
];

/// The node that the jobs are started on. It is not node1, because one scenario reboots it.
const HOME: usize = 3;
const NODE: usize = 2;
const DIR: &str = "/var/tmp/contents";
const MB: u64 = 1 << 20;

/// Runs a shell command in a new job of the user's on [`NODE`], and returns its output.
fn in_new_job(cluster: &Cluster, line: &str) -> Result<String> {
    let script = format!("cd {DIR}; until [ -e go ]; do :; done; ({line}) >out 2>&1");
    cluster.sh(HOME, &format!("rm -f {DIR}/go {DIR}/out"))?;
    let job = cluster.run(HOME, &format!("-- sh -c {}", quote(&script)))?;
    cluster.migrate(&cluster.find(HOME, job, "sh")?, NODE)?;
    cluster.sh(HOME, &format!(": >{DIR}/go"))?;
    cluster.ended(HOME, job, SOON)?;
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
