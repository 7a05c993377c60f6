//! A job that pauses at known points, so that a scenario can move it there.

use std::time::Duration;

use anyhow::{ensure, Result};

use super::cluster::{as_user, eventually, Cluster, SOON};
use crate::process::quote;

/// A job in its own directory. Its script prints "ready", and prints "ok" once the file
/// `go` exists. Dropping this value kills the job.
pub(crate) struct Resting<'a> {
    cluster: &'a Cluster,
    home: usize,
    pub(crate) folder: String,
    pub(crate) job: u32,
}

impl<'a> Resting<'a> {
    /// Starts it on node1.
    pub(crate) fn start(cluster: &'a Cluster, script: &str) -> Result<Self> {
        Self::start_with(cluster, "", script)
    }

    /// Like [`Self::start`], with options for `clusterctl run`.
    pub(crate) fn start_with(cluster: &'a Cluster, options: &str, script: &str) -> Result<Self> {
        Self::start_on(cluster, 1, options, script)
    }

    /// Like [`Self::start_with`], on any node.
    pub(crate) fn start_on(
        cluster: &'a Cluster,
        home: usize,
        options: &str,
        script: &str,
    ) -> Result<Self> {
        let script = quote(&format!("exec >>out 2>&1; {script}"));
        let run = format!("clusterctl run -d {options} -- sh -c {script}");
        let line = format!("cd $(mktemp -dp .) && :>out && pwd && {run}");
        let said = cluster.sh(home, &as_user(&line))?;
        let (folder, job) = said.split_once('\n').unwrap_or_default();
        let this = Self { cluster, home, folder: folder.into(), job: job.parse()? };
        this.says(":", "ready").map(|_| this)
    }

    /// Runs `first` in the job's directory, and returns the job's output once a line of it starts
    /// with `word`. `first` is repeated only if it fails.
    pub(crate) fn says(&self, first: &str, word: &str) -> Result<String> {
        self.says_within(first, word, SOON * 2)
    }

    /// Like [`Self::says`], for a job that has much to compute.
    pub(crate) fn says_within(&self, first: &str, word: &str, limit: Duration) -> Result<String> {
        const FIRST_FAILED: i32 = 77;
        let wait = format!("timeout 10 tail -n +1 -f out | grep -q -e ^{word} -e ^failed");
        let (mut first, mut said) = (first, String::new());
        let waited = eventually(word, limit, || {
            let prepare = format!("cd {} && {{ {first}; }} || exit {FIRST_FAILED}", self.folder);
            let output = self.cluster.capture(self.home, &format!("{prepare}; {wait}; cat out"))?;
            if output.status.code() == Some(FIRST_FAILED) {
                said = format!("`{first}` failed: {}", String::from_utf8_lossy(&output.stderr));
                return Ok(None);
            }
            first = ":";
            said = String::from_utf8_lossy(&output.stdout).trim_end().into();
            let is_last = |line: &str| line.starts_with(word) || line.starts_with("failed");
            Ok(said.lines().any(is_last).then_some(()))
        });
        ensure!(waited.is_ok() && !said.contains("failed"), "instead of {word} it says: {said}");
        Ok(said)
    }

    /// Moves the whole job to these nodes, one after the other.
    pub(crate) fn travel(&self, way: &str) -> Result<()> {
        if way.is_empty() {
            return Ok(());
        }
        let (job, folder) = (self.job, &self.folder);
        let step = format!(
            "clusterctl migrate {job} --to node$to || {{ tail -n 3 {folder}/out; exit 1; }}"
        );
        let said = self.cluster.sh(self.home, &format!("for to in {way}; do {step}; done"))?;
        ensure!(said.matches(" moved from ").count() >= way.split_whitespace().count(), "{said}");
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<String> {
        self.says(":>go", "ok")
    }
}

impl Drop for Resting<'_> {
    fn drop(&mut self) {
        // The job has usually ended already. `guests-clean` finds anything that cannot be killed.
        let _ = self.cluster.capture(
            self.home,
            &format!("clusterctl job kill {}; rm -r {}", self.job, self.folder),
        );
    }
}

/// Runs `setup`, reports "ready", runs `undo` once the file `undo` exists, and ends at `go`.
pub(crate) fn python(setup: &str, undo: &str) -> String {
    let program = format!(
        "import ctypes, fcntl, mmap, os, socket, time\n\
         libc = ctypes.CDLL(None)\n\
         def step(word, file):\n print(word, flush=True)\n \
         while not os.path.exists(file): time.sleep(0.3)\n\
         {setup}\nstep('ready', 'undo')\n{undo}\nstep('undone', 'go')\nprint('ok')"
    );
    format!("exec python3 -c {}", quote(&program))
}
