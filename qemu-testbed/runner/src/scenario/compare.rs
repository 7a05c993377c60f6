//! CPython's tests and stress-ng give the same results in a job as outside one.
//!
//! The scripts in `qemu-testbed/scenario/compare` run and compare them. They read the permitted
//! differences from the manual.

use anyhow::{ensure, Result};

use crate::image::extras;
use crate::support::cluster::Cluster;
use crate::support::packages::unpack;
use crate::support::sample::{Share, HALF};
use crate::support::scenario::{long, Scenario};
use crate::support::soak;
use crate::{place, ui};

/// The seed chooses one part of each suite.
pub(crate) const ALL: &[Scenario] = &[
    long("compare-terminals", |cluster| cpython(cluster, &[TERMINALS], WHOLE)),
    long("compare-files", |cluster| cpython(cluster, &[FILES], WHOLE)),
    long("compare-directories", |cluster| cpython(cluster, DIRECTORIES, WHOLE)),
    long("compare-os", |cluster| cpython(cluster, &["test_os"], &["1/2", "2/2"])),
    long("compare-signals", |cluster| cpython(cluster, &["test_signal"], WHOLE)),
    long("compare-subprocess", |cluster| cpython(cluster, &[SUBPROCESS], &["1/3", "2/3", "3/3"])),
    long("compare-polling", |cluster| cpython(cluster, &[POLLING], WHOLE)),
    // The first third is the slowest, and is therefore halved.
    long("compare-sockets", |it| cpython(it, &["test_socket"], &["1/6", "2/3", "3/3", "4/6"])),
    long("compare-stress-files", |cluster| stressors(cluster, ["data", "names"])),
    long("compare-stress-memory", |cluster| stressors(cluster, ["pipes sockets", "memory"])),
];

const WHOLE: &[&str] = &["1/1"];
const DIRECTORIES: &[&str] = &["test_shutil test_posixpath", "test_tempfile test_glob"];
const TERMINALS: &str = "test_pty test_tty test_termios test_ioctl test_openpty";
const FILES: &str = "test_fileio test_file test_stat test_fcntl test_mmap test_unicode_file \
    test_posix test_resource";
const SUBPROCESS: &str = "test_subprocess test_popen";
const POLLING: &str = "test_select test_poll test_epoll test_selectors _test_eintr";

const SCRIPTS: &str = "qemu-testbed/scenario/compare";
const DIFFERENCES: &str = "docs/reference/differences.md";

fn cpython(cluster: &Cluster, suites: &[&str], parts: &[&str]) -> Result<()> {
    const PACKAGE: &str = "libpython3.13-testsuite";
    const TESTS: &str = "/usr/lib/python3.13/test";
    unpack(cluster, PACKAGE)?;
    for modules in Share::new(0, suites.len()).of(cluster.seed(), suites) {
        cluster.push(1, &extras::bytecode(PACKAGE, TESTS, modules)?, "/var/tmp/bytecode.tar")?;
        cluster.sh(1, &format!("tar -xf /var/tmp/bytecode.tar -C {TESTS}"))?;
        for part in Share::new(0, parts.len()).of(cluster.seed(), parts) {
            drive(cluster, &format!("cpython {modules} --part {part}"))?;
        }
    }
    Ok(())
}

fn stressors(cluster: &Cluster, groups: [&str; 2]) -> Result<()> {
    unpack(cluster, "stress-ng")?;
    HALF.of(cluster.seed(), groups).try_for_each(|it| drive(cluster, &format!("stressors {it}")))
}

fn drive(cluster: &Cluster, arguments: &str) -> Result<()> {
    cluster.push(1, &place::repo().join(SCRIPTS), "/var/tmp")?;
    cluster.push(1, &place::repo().join(DIFFERENCES), "/var/tmp/compare/differences.md")?;
    let (seed, extent) = (cluster.seed(), if soak::is_on() { " --every-test" } else { "" });
    let command = format!("python3 /var/tmp/compare/driver.py {arguments} --seed {seed}{extent}");
    let output = cluster.capture(1, &format!("chmod -R a+rX /var/tmp/compare && {command}"))?;
    String::from_utf8_lossy(&output.stdout).lines().for_each(ui::note);
    ensure!(output.status.success(), "{command}:\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_the_differences_in_the_manual_are_accepted() -> Result<()> {
        let script = place::repo().join(SCRIPTS).join("test_verdict.py");
        crate::process::output(Command::new("python3").arg("-B").arg(script)).map(drop)
    }
}
