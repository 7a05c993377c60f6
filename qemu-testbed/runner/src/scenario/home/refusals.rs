//! A job whose home cannot move is refused with the reason, and keeps running.

use anyhow::{ensure, Result};

use crate::support::cluster::{as_user, Cluster};
use crate::support::homes::{field, has_nothing_of, move_home, Worker, SERVER};
use crate::support::nfs::{mount, SHARED};

pub(crate) fn all(cluster: &mut Cluster) -> Result<()> {
    sees_no_local_disk(cluster)?;
    by_job(cluster)?;
    by_target(cluster)
}

/// Both the check and the move refuse with these words.
fn refused(cluster: &Cluster, job: u32, words: &str) -> Result<()> {
    for option in ["--dry-run", ""] {
        let output =
            cluster.capture(1, &format!("clusterctl job move {job} --to node2 {option}"))?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(5) && said.contains(words), "not \"{words}\": {said}");
    }
    let state = (field(cluster, job, "home")?, field(cluster, job, "moving_to")?);
    ensure!(state.0 == "node1" && state.1.is_null(), "after \"{words}\": {state:?}");
    has_nothing_of(cluster, 2, job)
}

fn sees_no_local_disk(cluster: &Cluster) -> Result<()> {
    let output = cluster.capture(1, &as_user("clusterctl run -d --portable -- true"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(125) && said.contains("--carry /home/user"), "{said}");
    let probe = "ls /home/user; for d in / /usr /etc /var/log; do touch $d/x; done; ls -A /tmp";
    let job = cluster.run_as_root(1, &format!("--portable --cwd / -- sh -c '{probe}'"))?;
    let log = cluster.sh(1, &format!("clusterctl job logs -f {job}"))?;
    let counts =
        (log.lines().count(), log.matches("Read-only").count(), log.matches("No such").count());
    ensure!(counts == (5, 4, 1), "a portable job of root printed: {log}");
    Ok(())
}

fn by_job(cluster: &Cluster) -> Result<()> {
    const PIPE: &str = "/usr/share/holon-pipe";
    /// Such a process looks like a zombie, although a thread of it runs.
    const MAIN_THREAD_EXITS: &str = "setsid -f python3 -Sc \"import ctypes, threading, time; \
        threading.Thread(target=time.sleep, args=[2000]).start(); \
        ctypes.CDLL(None).pthread_exit(0)\"; \
        until pgrep -r Z python3 >/dev/null; do sleep 0.2; done";
    let on_both = |line: &str| (1..=2).try_for_each(|node| cluster.sh(node, line).map(drop));
    on_both(&format!("mkfifo -m 666 {PIPE}"))?;
    let portable =
        |setup: &str| format!("--portable --cwd {SHARED} -- bash -c '{setup}; exec sleep 1000'");
    let cases = [
        (
            "-- bash -c 'exec 5<>/dev/udp/127.0.0.1/9; exec sleep 1000'".into(),
            "--reset-connections",
        ),
        (portable("exec 5<>/dev/udp/127.0.0.1/9"), "--reset-connections"),
        (portable("exec 5>nfs; rm nfs"), "was deleted"),
        (portable("exec 5>lock; flock 5"), "is locked"),
        (portable("mkfifo f; exec 5<>f"), "R51 home-bound"),
        (portable("mkfifo /tmp/f; exec 5<>/tmp/f 6</tmp/f 5<&-"), "R51 home-bound"),
        (portable("mkfifo /tmp/f; exec 5<>/tmp/f; chmod 0 /tmp/f"), "Descriptor 5"),
        (portable(&format!("exec 5<>{PIPE}")), "the named pipe"),
        (portable(MAIN_THREAD_EXITS), "main thread"),
    ];
    for (words, reason) in cases {
        // A process that the balancer sends to node2 would look like a remnant of the move.
        let job = cluster.run(1, &format!("--no-balance {words}"))?;
        let id = cluster.find(1, job, "sleep 1000")?;
        refused(cluster, job, reason)?;
        // An ordinary move shows that the job is not left frozen or tied to its node.
        cluster.migrate(&id, 2)?;
        cluster.sh(1, &format!("clusterctl job kill {job}; clusterctl job wait {job}; true"))?;
    }
    on_both(&format!("rm {PIPE}"))?;

    // A file that still has another name can change, so a copy would not do. Only the files
    // of packages are exempt.
    const LINK: &str = "/usr/local/share/holon-link";
    cluster.sh(1, &format!("ln /usr/share/common-licenses/BSD {LINK}"))?;
    let job = cluster.run(1, &portable(&format!("exec 5<{LINK}")))?;
    cluster.find(1, job, "sleep 1000")?;
    cluster.sh(1, &format!("rm {LINK}"))?;
    refused(cluster, job, "was deleted")?;
    cluster.sh(1, &format!("clusterctl job kill {job}; clusterctl job wait {job}; true")).map(drop)
}

fn by_target(cluster: &Cluster) -> Result<()> {
    // A file of a node's services is not copied, unless it is world-readable.
    const CACHE: &str = "/run/systemd/holon-test";
    for (node, text) in [(1, "one"), (2, "two")] {
        cluster
            .sh(node, &format!("install -o user -m 600 /dev/null {CACHE}; echo {text} >{CACHE}"))?;
    }
    let worker = Worker::start(cluster, "", &format!("exec 5<{CACHE};"))?;
    let job = worker.0;
    refused(cluster, job, &format!("{CACHE} has a different content"))?;
    cluster.sh(2, &format!("echo one >{CACHE}; umount {SHARED}"))?;
    refused(cluster, job, &format!("at {SHARED} there"))?;
    mount(cluster, 2, SERVER)?;
    cluster.sh(1, "clusterctl cordon node2")?;
    refused(cluster, job, "node2 is cordoned")?;
    cluster.sh(1, "clusterctl uncordon node2")?;
    move_home(cluster, job, 1, 2)?;
    worker.finish(cluster)?;
    (1..=2).try_for_each(|node| cluster.sh(node, &format!("rm {CACHE}")).map(drop))
}
