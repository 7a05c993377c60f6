//! A drained node can be powered off without harm to any job.

use anyhow::{ensure, Context, Result};

use crate::build;
use crate::support::cluster::{as_user, eventually, exit, Cluster, PROGRAMS, SOON};
use crate::support::counting;
use crate::support::ledger::{reaches, Ledger};
use crate::support::resting::Resting;
use crate::support::sample::HALF;
use crate::support::scripts::{installed, play, script, script_on};
use crate::support::upgrades::boot_kernel;

/// node2 is drained of two guests and powered off. Both keep running, as does a bystander.
pub(crate) fn drain(cluster: &mut Cluster) -> Result<()> {
    // The balancer could move a busy counter before `migrate` does.
    let busy = counting::command("/home/user/drain.out");
    let job = cluster.run(1, &format!("--no-balance -- {busy}"))?;
    let bystander = cluster
        .run(3, &format!("--no-balance -- {}", counting::idle_command("/home/user/by.out")))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 2)?;
    let (odd_job, odd) = odd_name(cluster)?;

    let text = cluster.sh(1, "clusterctl drain node2 2>/root/drain.progress")?;
    ensure!(text.contains("safe to power off: yes"), "drain ended with: {text}");
    let progress = cluster.sh(1, "cat /root/drain.progress")?;
    ensure!(progress.contains(&id), "the progress does not name {id}: {progress}");
    let process = cluster.process(3, &id)?;
    ensure!(process.is_some_and(|p| p.node != "node2"), "{id} is still on node2");
    let process = cluster.process(3, &odd)?;
    ensure!(process.is_some_and(|p| p.node != "node2"), "{odd}, of an odd name, was overlooked");

    let migrate = format!("clusterctl migrate {id} --to node2");
    cluster.fails(1, &migrate, exit::REFUSED, "(target-cordoned)")?;
    cluster.kill(2)?;
    cluster.sees_up(1, 2)?;
    counting::finished(cluster, 1, job, "/home/user/drain.out")?;
    counting::finished(cluster, 1, odd_job, "/home/user/odd.out")?;
    counting::finished(cluster, 3, bystander, "/home/user/by.out")?;
    cluster.start(2)?;
    cluster.sh(1, "clusterctl undrain node2")?;
    Ok(())
}

/// Puts a process on node2 whose name is invalid UTF-8 once the kernel has cut it to 15 bytes.
fn odd_name(cluster: &Cluster) -> Result<(u32, String)> {
    let program = "/home/user/проверка-журнала";
    cluster.sh(1, &format!("cp {PROGRAMS}/counter {program}"))?;
    let words = format!("--no-balance -- {}", counting::command_of(program, "/home/user/odd.out"));
    let job = cluster.run(1, &words)?;
    let id = cluster.find(1, job, "проверка-журнала")?;
    cluster.migrate(&id, 2)?;
    Ok((job, id))
}

/// A drain outlives its client and both daemons, and can be watched, cancelled, resumed and forced.
pub(crate) fn operation(cluster: &mut Cluster) -> Result<()> {
    let stubborn = cluster.run(2, "-- sh -c 'trap \"\" TERM; exec sleep 1000'")?;
    let restartable = cluster.run(2, "--restart exec -- sleep 1000")?;
    let says = |cluster: &Cluster, words: &str, status: i32, text: &str| {
        let output = cluster.capture(3, &format!("clusterctl {words} 2>&1"))?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.code() == Some(status) && said.contains(text), "{words}: {output:?}");
        Ok(())
    };
    says(cluster, "drain node2 --dry-run", 0, "expected: safe to power off: no, because 2 jobs")?;
    says(cluster, "drain node2 --dry-run --force", 0, "expected: safe to power off: yes")?;
    ensure!(!cluster.sh(1, "clusterctl node list")?.contains("cordoned"), "a dry run has cordoned");

    let client =
        cluster.begin(1, "clusterctl drain node2 --deadline 20m 2>/root/drain.progress")?;
    eventually("the drain to wait", SOON, || {
        Ok(cluster
            .capture(1, "grep -q 'trying again' /root/drain.progress")?
            .status
            .success()
            .then_some(()))
    })?;
    let watcher = cluster.begin(3, "clusterctl drain node2 --watch")?;
    (1..=2).try_for_each(|node| cluster.sh(node, "systemctl restart holond").map(drop))?;
    ensure!(client.finish()?.status.code() == Some(8), "the client has not noticed the restart");
    cluster.sees_up(3, 3)?;
    says(cluster, "drain node2 --force", 5, "is in progress")?;
    says(cluster, "drain node2 --cancel", 0, "is cancelled")?;
    let watched = watcher.finish()?;
    ensure!(watched.status.code() == Some(10), "the watcher has ended with {watched:?}");
    says(cluster, "node list", 0, "cordoned")?;

    says(cluster, "drain node2 -d --deadline 5s --force", 0, "is being drained")?;
    says(cluster, "drain node2 --watch", 0, &format!("job {restartable} (user) is restarted"))?;
    says(cluster, &format!("job wait {stubborn}"), 137, "")?;
    eventually("the restart", SOON, || {
        let job = cluster.json(1, &format!("job show {restartable}"))?;
        Ok((job["state"] == "running" && job["home"] != "node2").then_some(()))
    })?;
    says(cluster, "uncordon node2", 0, "accepts work again")?;
    cluster.sh(1, &format!("clusterctl job kill {restartable}"))?;
    cluster.ended(1, restartable, SOON)
}

/// The drains of two nodes must not together take the quorum from a job on the third.
pub(crate) fn quorum(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, "--restart exec -- sleep 1000")?;
    let result = cluster.sh(
        1,
        &format!(
            "for node in node2 node3; do clusterctl drain $node >&2; echo $?; done; \
             {{ clusterctl uncordon node2; clusterctl drain node3; }} >&2; echo $?; \
             {{ clusterctl uncordon node3 && clusterctl job kill {job}; }} >&2"
        ),
    )?;
    ensure!(result.lines().eq(["0", "4", "0"]), "the drains have exited with {result:?}");
    cluster.ended(1, job, SOON)
}

/// A drain displaces two jobs, of which one is only an orphan on another node, and saves the files
/// that their user has in a directory of root.
pub(crate) fn orphan(cluster: &mut Cluster) -> Result<()> {
    const OWN: &str = "/tmp/of-root/own";
    cluster.sh(1, &format!("mkdir -m 711 /tmp/of-root && install -d -o user -g user {OWN}"))?;
    let plain = cluster.run(1, &format!("--cwd {OWN} -- sleep 1000"))?;
    let script = format!("sleep 1 until -e \"{OWN}/go\"; fork or exec \"sleep\", 999 + 1");
    // The balancer could bring the orphan home.
    let job = cluster.run(1, &format!("--no-balance -- perl -e '{script}'"))?;
    let parent = cluster.find(1, job, "perl")?;
    cluster.migrate(&parent, 2)?;
    cluster.sh(1, &as_user(&format!("touch {OWN}/go")))?;
    cluster.find(1, job, "sleep 1000")?;
    eventually("the parent to exit", SOON, || {
        Ok(cluster.process(1, &parent)?.is_none().then_some(()))
    })?;
    println!("{}", cluster.sh(1, "clusterctl drain node1 --no-carry --allow-wait 2>&1")?);
    cluster.sh(1, "tar -tf /var/lib/holon/temporary/$(id -u user)/tmp.tar of-root/own/go")?;
    cluster.sh(1, "clusterctl uncordon node1")?;
    for job in [plain, job] {
        eventually(&format!("job {job} to return"), SOON, || {
            let row = cluster.json(1, &format!("job show {job}"))?;
            Ok((row["home"] == "node1" && row["moves"] == 2).then_some(()))
        })?;
        cluster.sh(1, &format!("clusterctl job kill {job}"))?;
        cluster.ended(1, job, SOON)?;
    }
    // An orphan that has left its node is not lost.
    cluster.sh(1, &format!("clusterctl job wait {job}"))?;
    cluster.sh(1, "rm -r /tmp/of-root").map(drop)
}

/// An ordinary job leaves with its files on request. Those that cooperate leave together.
pub(crate) fn carry(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "drain/carry.py on_request locks shared")
}

/// The move of jobs that share a directory fails halfway. None stays stopped, and no row is lost.
pub(crate) fn divided(cluster: &mut Cluster) -> Result<()> {
    const DAEMON: &str = "systemctl kill --kill-whom=main -s KILL holond";
    const JOB: &str = "clusterctl job kill $(cat /run/carry-victim) -s KILL";
    cluster.sh(1, "clusterctl cordon node3")?;
    play(cluster, "drain/carry.py divided")?;
    // The first job is the last to leave, so the others are ahead of it.
    let daemons = HALF.of(cluster.seed(), [(1, 3, DAEMON), (2, 1, DAEMON)]);
    for (node, stopped, fault) in [(1, 3, JOB)].into_iter().chain(daemons) {
        let count = "$(pgrep -c -r T -f '^perl .*carry-append')";
        let wait = format!("until [ {count} -ge {stopped} ]; do sleep 0.1; done");
        let line = format!("timeout 300 sh <<'END' && {fault}\n{wait}\nEND");
        let watcher = cluster.begin(node, &line)?;
        play(cluster, "drain/carry.py interrupted").context(format!("node{node}: {fault}"))?;
        ensure!(watcher.finish()?.status.success(), "`{fault}` was not run on node{node}");
    }
    cluster.sh(1, "clusterctl uncordon node3").map(drop)
}

/// The runs of a sweep work in one copy while their node is off, and each result arrives once.
pub(crate) fn sweep(cluster: &mut Cluster) -> Result<()> {
    let jobs = cluster.sh(1, &script(cluster, "drain/carry.py leave_sweep")?)?;
    cluster.kill(1)?;
    cluster.sees_up(2, 2)?;
    cluster.sh(2, &script_on(cluster, 2, &format!("drain/carry.py sweep_away,{jobs}"))?)?;
    cluster.boot(1)?;
    play(cluster, &format!("drain/carry.py sweep_back,{jobs}"))
}

/// A job with files leaves a node with Linux 6.18 for one with the newest kernel, and returns.
/// Processes of a home with either kernel run on the other.
pub(crate) fn between_kernels(cluster: &mut Cluster) -> Result<()> {
    let (image, module) = build::for_oldest_kernel()?;
    boot_kernel(cluster, 2, &image, &module)?;
    let status = cluster.sh(1, "clusterctl status")?;
    ensure!(status.contains("6.18"), "the status does not name the older kernel:\n{status}");
    for name in ["vdso-calls", "linker", "flags"] {
        let job = Resting::start(cluster, &format!("exec {PROGRAMS}/restored {name}"))?;
        job.travel("2 1 2").and_then(|()| job.finish()).context(name)?;
    }

    let ledger = Ledger::new(cluster, 2, "ledger", 100)?;
    let start = format!("cd ledger && clusterctl run -d -- {}", ledger.command());
    let job = cluster.sh(2, &as_user(&start))?.parse()?;
    reaches(cluster, 2, job, 2)?;
    cluster.migrate(&cluster.find(2, job, "python3")?, 1)?;
    reaches(cluster, 2, job, 10)?;
    let said = cluster.sh(1, "clusterctl drain node2")?;
    ensure!(said.contains("safe to power off: yes"), "the drain ended with: {said}");
    let home =
        || Ok::<_, anyhow::Error>(cluster.json(1, &format!("job show {job}"))?["home"].take());
    ensure!(home()? != "node2", "job {job} has not left node2");
    cluster.sh(1, "clusterctl uncordon node2")?;
    eventually("the job's return", 2 * SOON, || Ok((home()? == "node2").then_some(())))?;
    let output = Ledger::finish(cluster, 2, job)?;
    ensure!(output == ledger.output, "it has printed:\n{output}");
    ledger.has_results(cluster, 2, &ledger.directory)?;
    cluster.kill(2)?;
    cluster.start(2)
}

/// A job whose original files have changed stays away, and overwrites nothing.
pub(crate) fn conflict(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "drain/carry.py conflict")
}

/// A program under `nohup` outlives its node, and ends with the output and files of a plain run.
pub(crate) fn nohup(cluster: &mut Cluster) -> Result<()> {
    const DIGESTS: &str = "find . -type f ! -name ledger.py | sort | xargs sha256sum";
    let ledger = installed(cluster, "checkpoint/ledger.py 40")?;
    let plain = format!("cd $(mktemp -d) && {ledger} >nohup.out && {DIGESTS}");
    let expected = cluster.sh(1, &as_user(&plain))?;
    let job = cluster.sh(1, &script(cluster, "drain/carry.py leave_ledger")?)?;
    cluster.kill(1)?;
    cluster.sees_up(2, 2)?;
    // The program does the second half of its work only after this signal.
    let fetch = format!(
        "clusterctl job kill {job} -s USR1 >&2 && clusterctl job wait {job} >&2 && \
         clusterctl job fetch {job} /home/user/fetched >&2 && \
         cd /home/user/fetched/home/user/carry-work && {DIGESTS}; rm -r /home/user/fetched"
    );
    let found = cluster.sh(2, &as_user(&fetch))?;
    ensure!(found == expected, "expected:\n{expected}\nfetched:\n{found}");
    cluster.start(1)?;
    cluster.sh(2, "clusterctl uncordon node1").map(drop)
}
