//! Rights travel as they are: neither an exec on the way nor the surrogate at home changes them.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// A place that everybody may write to: one that gave its rights up opens its files there too.
const DIR: &str = "/srv/rights";

/// Root gives up most of what it may, elsewhere, and is no more than that at home again; so for one
/// that changes its real user and one that does not.
pub(crate) fn kept(cluster: &mut Cluster) -> Result<()> {
    for user in ["0", "1000"] {
        given_up(cluster, user).with_context(|| format!("with {user} as the real user"))?;
    }
    Ok(())
}

fn given_up(cluster: &mut Cluster, user: &str) -> Result<()> {
    let prepare = "mkdir -p DIR && chmod 777 DIR && rm -f DIR/* && mkfifo DIR/go && \
                   : >DIR/out && chmod 666 DIR/out";
    cluster.sh(1, &prepare.replace("DIR", DIR))?;
    let script = format!(
        "cd {DIR}; {PROGRAMS}/rights {user} >>out & p=$!; exec 3<>go; \
         while read x <&3; do kill -$x $p; done; wait $p"
    );
    // In a balanced job, a call that gives rights up could run at home.
    let job = cluster.run_as_root(1, &format!("--no-balance -- sh -c '{script}'"))?;
    let id = cluster.find(1, job, "rights")?;
    let all = line(cluster, "0")?;
    cluster.migrate(&id, 2)?;
    signal(cluster, "USR2")?;
    let there = line(cluster, "1")?;
    ensure!(there == all, "before: {all}\nelsewhere: {there}");
    signal(cluster, "USR1")?;
    signal(cluster, "USR2")?;
    let few = line(cluster, "2")?;
    ensure!(few != all && few.contains("securebits 0x14"), "nothing was given up: {few}");
    // Home into a surrogate that may more, away from there, home into one that may as much.
    for (step, to) in ["3", "4", "5"].into_iter().zip([1, 3, 1]) {
        cluster.migrate(&id, to)?;
        signal(cluster, "USR2")?;
        let now = line(cluster, step)?;
        ensure!(now == few, "before: {few}\non node{to}: {now}");
    }
    signal(cluster, "TERM")?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

fn signal(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.sh(1, &format!("echo {name} >{DIR}/go")).map(drop)
}

/// The line with a number, without it.
fn line(cluster: &Cluster, number: &str) -> Result<String> {
    eventually(&format!("line {number} of the program"), SOON, || {
        let text = cluster.sh(1, &format!("cat {DIR}/out"))?;
        ensure!(!text.contains("could not"), "the program said: {text}");
        let mut lines = text.lines().filter_map(|line| line.split_once(' '));
        Ok(lines.find(|(first, _)| *first == number).map(|(_, rest)| rest.to_owned()))
    })
}

/// Attaches to a process until it is told to let go.
const TRACE: &str = r#"
import ctypes, sys
libc = ctypes.CDLL(None, use_errno=True)
pid = int(sys.argv[1])
assert libc.ptrace(0x4206, pid, None, None) == 0, ctypes.get_errno()
open("/srv/rights/traces", "w").close()
open("/srv/rights/let-go").read()
"#;

/// Says which of SIGTERM and SIGCONT comes first.
const HEAR: &str = "
import signal
wanted = {signal.SIGTERM, signal.SIGCONT}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print('hears', flush=True)
print(int(signal.sigwait(wanted)))
";

/// What only an exec may give a user: a set-id program that a moved shell executes has its rights
/// from the job's home, and a process does not come home into a task that is traced.
pub(crate) fn from_home(cluster: &mut Cluster) -> Result<()> {
    let prepare = "rm -rf DIR && mkdir -m 777 DIR && cd DIR && \
                   cp /usr/bin/id /usr/bin/setpriv . && chmod 4755 id setpriv && \
                   mkfifo -m 666 go let-go && : >out && chmod 666 out";
    cluster.sh(1, &prepare.replace("DIR", DIR))?;
    let line = "exec 3<>go; while read x <&3; do eval \"$x\"; done >>out 2>&1";
    // In a balanced job, the shell would go home together with each set-id program.
    let job = cluster.run(1, &format!("--no-balance --cwd {DIR} -- sh -c '{line}'"))?;
    let id = cluster.find(1, job, "sh")?;
    let say = |line: &str| cluster.sh(1, &format!("cd {DIR} && : >out && echo '{line}' >go"));
    let said = |wanted: &str| {
        eventually(&format!("{wanted:?} of the shell"), SOON, || {
            Ok((cluster.sh(1, &format!("cat {DIR}/out"))? == wanted).then_some(()))
        })
    };
    cluster.migrate(&id, 2)?;
    say("./id -u; ./id -ru; echo done $?")?;
    said("0\n1000\ndone 0")?;

    // What became root hears of its user's signals no more than it would at home, on a third node
    // too: of the two, only the one that every user may send in a session.
    cluster.sh(1, &format!("cat >{DIR}/hear.py <<'END'\n{HEAR}END"))?;
    for third in [None, Some(3)] {
        say("./setpriv --reuid 0 --regid 0 --clear-groups python3 hear.py & p=$!")?;
        said("hears")?;
        let root = cluster.find(1, job, "python3")?;
        cluster.sees_on(1, &root, 1)?;
        if let Some(node) = third {
            cluster.migrate(&root, node)?;
        }
        say("kill -TERM $p; kill -CONT $p; wait $p")?;
        said("18").with_context(|| format!("moved to {third:?}"))?;
    }

    cluster.sh(1, &format!("cat >{DIR}/trace.py <<'END'\n{TRACE}END"))?;
    cluster.sh(1, "sysctl -q kernel.yama.ptrace_scope=0")?;
    let surrogate = cluster.sh(1, "pgrep -o -u 1000 -x sh")?;
    let tracer = "setpriv --reuid 1000 --regid 1000 --clear-groups python3";
    let tracer = cluster.begin(1, &format!("{tracer} {DIR}/trace.py {surrogate}"))?;
    eventually("the surrogate to be traced", SOON, || {
        Ok(cluster.capture(1, &format!("test -e {DIR}/traces"))?.status.success().then_some(()))
    })?;
    let refused = cluster.capture(1, &format!("clusterctl migrate {id} --to node1"))?;
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(!refused.status.success() && text.contains("traced"), "it came home: {text}");
    cluster.sees_on(1, &id, 2)?;
    cluster.sh(1, &format!("echo >{DIR}/let-go"))?;
    ensure!(tracer.finish()?.status.success(), "the tracer failed");
    // The shell itself has to come home for this one.
    say("exec ./id -u")?;
    said("0")?;
    cluster.ended(1, job, SOON)
}
