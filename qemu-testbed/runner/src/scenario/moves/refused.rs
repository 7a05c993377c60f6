//! A move that is impossible fails with a reason, and the process keeps running.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// `explain` and `migrate` name the obstacle, also when they run on another node.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let threads = "import ctypes,threading,time; threading.Thread(target=lambda: \
        (ctypes.CDLL(None).unshare(0x200), time.sleep(60))).start()";
    let socket = "import socket,time; s=socket.socket(16,3,15); time.sleep(60)";
    let shared = "import mmap,os,time; f=os.memfd_create(\"m\"); os.ftruncate(f,1); \
        m=mmap.mmap(f,1); g=open(f\"/proc/self/fd/{f}\"); time.sleep(60)";
    for (script, word) in [(threads, "threads"), (socket, "socket"), (shared, "shared")] {
        let job = cluster.run(1, &format!("-- python3 -c '{script}'"))?;
        let id = cluster.find(1, job, "python3")?;
        eventually(&format!("{word} to be named"), SOON, || {
            let said = cluster.capture(2, &format!("clusterctl explain {id}"))?;
            let text = String::from_utf8_lossy(&said.stdout).to_lowercase();
            Ok(text.contains(word).then_some(()))
        })?;
        let output = cluster.capture(2, &format!("clusterctl migrate {id} --to node3"))?;
        let said = String::from_utf8_lossy(&output.stderr).to_lowercase();
        ensure!(output.status.code() == Some(5), "status {:?}: {said}", output.status);
        ensure!(said.contains(word), "the refusal does not name {word}: {said}");
        let process = cluster.alive(1, &id)?;
        ensure!(process.node == "node1", "{id} is on {}", process.node);
        cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    }
    bad_targets(cluster)
}

fn bad_targets(cluster: &mut Cluster) -> Result<()> {
    // A balanced process may be asked to move to the node where it is.
    let counter = format!("{PROGRAMS}/counter /home/user/stay.out 100000 300000");
    let job = cluster.run(1, &format!("--no-balance -- {counter}"))?;
    let id = cluster.find(1, job, "counter")?;
    for (target, code) in [("node9", 3), ("node1", 5)] {
        let output = cluster.capture(1, &format!("clusterctl migrate {id} --to {target}"))?;
        ensure!(
            output.status.code() == Some(code),
            "a move to {target} ended with {:?}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
    }
    let line = format!("clusterctl migrate {id} --to node2");
    let twice = [cluster.begin(1, &line)?, cluster.begin(3, &line)?];
    let mut done = 0;
    for moving in twice {
        done += i32::from(moving.finish()?.status.success());
    }
    ensure!(done >= 1, "of two moves at once none was done");
    let process = cluster.alive(1, &id)?;
    ensure!(process.node == "node2", "{id} is on {}", process.node);
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    Ok(())
}
