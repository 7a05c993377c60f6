//! Jobs keep their programs and libraries while these are upgraded on either home.

use anyhow::{ensure, Result};

use crate::support::cluster::{Cluster, SOON};
use crate::support::homes::{field, is_cleaned_up, move_home, returns, waits, Worker, SERVER};
use crate::support::upgrades::{replace, LIBC};

const PYTHON: &str = "/usr/bin/python3";
const DATA: &str = "/usr/share/common-licenses/BSD";

/// The sizes of the files that the job's Python maps and has open as descriptor 5, which tell their
/// versions apart.
fn versions(cluster: &Cluster, node: usize) -> Result<String> {
    cluster.sh(node, "cd /proc/$(pgrep -xn python3) && stat -Lc %s exe fd/5 map_files/* | sort -u")
}

pub(crate) fn all(cluster: &mut Cluster) -> Result<()> {
    portable(cluster)?;
    shared_memory_of_root(cluster)?;
    displaced(cluster)
}

fn portable(cluster: &Cluster) -> Result<()> {
    let differing = format!("{LIBC} {DATA}");
    let worker = Worker::start(cluster, "", &format!("exec 5<{DATA};"))?;
    let (job, first) = (worker.0, versions(cluster, 1)?);
    let has_first = |node| {
        let now = versions(cluster, node)?;
        ensure!(now == first, "on node{node} the job has other files: {now} instead of {first}");
        worker.works(cluster)
    };

    replace(cluster, 2, &differing, 1)?;
    move_home(cluster, job, 1, 2)?;
    has_first(2)?;
    let size = format!("stat -c %s {differing}");
    let by_path = cluster.sh(2, &format!("clusterctl job exec --cwd / {job} -- {size}"))?;
    ensure!(by_path == cluster.sh(1, &size)?, "the paths do not lead to the job's own versions");
    let list = format!("clusterctl job exec --cwd / {job} -- ls /.replaced");
    cluster.fails(2, &list, 2, "cannot open directory '/.replaced': Permission denied")?;
    // Other nodes reach the copies through holonfs.
    cluster.migrate(&cluster.find(2, job, "cat")?, 1)?;
    worker.works(cluster)?;

    // The job now has copies, a deleted program, and files that are the same on both nodes.
    replace(cluster, 2, PYTHON, 2)?;
    replace(cluster, 1, PYTHON, 3)?;
    move_home(cluster, job, 2, 1)?;
    has_first(1)?;
    worker.finish(cluster)?;
    replace(cluster, 2, &differing, -1)?;
    replace(cluster, 2, PYTHON, -2)?;
    replace(cluster, 1, PYTHON, -3)?;
    is_cleaned_up(cluster)
}

/// Unlinked shared memory with the permissions of a library moves in the image, and not as a copy.
fn shared_memory_of_root(cluster: &Cluster) -> Result<()> {
    let script = "import ctypes, os, time\n\
        fd = os.open('/dev/shm/x', os.O_RDWR | os.O_CREAT, 0o644); os.ftruncate(fd, 4096)\n\
        mmap = ctypes.CDLL(None).mmap; mmap.restype = ctypes.POINTER(ctypes.c_long)\n\
        memory = mmap(None, 4096, 3, 1, fd, None); os.close(fd); os.unlink('/dev/shm/x')\n\
        while not time.sleep(0.2): memory[0] += 1; print(memory[0], flush=True)";
    let job = cluster.run_as_root(1, &format!("--portable --cwd / -- python3 -Sc \"{script}\""))?;
    Worker(job).works(cluster)?;
    cluster.sh(1, &format!("clusterctl job move {job} --to node2"))?;
    Worker(job).works(cluster)?;
    cluster.sh(1, &format!("clusterctl job kill {job}; clusterctl job wait {job}; true")).map(drop)
}

/// The upgrade comes before the drain, as with unattended upgrades.
fn displaced(cluster: &Cluster) -> Result<()> {
    let script = format!(
        "import os, time\n\
         os.dup2(os.open('{DATA}', os.O_RDONLY), 5); os.mkdir('/home/user/running')\n\
         while os.path.exists('/home/user/running'): time.sleep(1)\n\
         os._exit(7)"
    );
    let job = cluster.run(1, &format!("-- python3 -Sc \"{script}\""))?;
    cluster.sh(1, "until [ -e /home/user/running ]; do sleep 0.5; done")?;
    let (first, replaced) = (versions(cluster, 1)?, format!("{LIBC} {DATA} {PYTHON}"));
    replace(cluster, 1, &replaced, 1)?;
    cluster.sh(SERVER, "clusterctl drain node1 --no-carry --allow-wait")?;
    waits(cluster, job)?;
    cluster.sh(SERVER, "clusterctl uncordon node1")?;
    returns(cluster, job)?;
    ensure!(versions(cluster, 1)? == first, "the job has returned to other files");
    cluster.sh(1, "rmdir /home/user/running")?;
    cluster.ended(1, job, SOON)?;
    ensure!(field(cluster, job, "status")? == 7, "the job has failed");
    replace(cluster, 1, &replaced, -1)?;
    is_cleaned_up(cluster)
}
