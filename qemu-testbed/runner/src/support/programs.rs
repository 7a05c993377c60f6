//! Gives all nodes PyTorch, Dask, Julia or an MPI library from the programs disk.
//!
//! Each is mounted in `/opt`, where it belongs to a job's installation. Equal nodes only list that,
//! whereas they would copy an environment in a home directory, which takes a guest many minutes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{bail, Context, Result};
use clap::ValueEnum;

use super::cluster::Cluster;
use super::scenario::Scenario;
use super::software::{plug_all, DEVICE};
use crate::image::software::{Software, PROGRAMS};
use crate::instance::client::Instance;

/// The memory of the guests that run these programs.
pub(crate) const MEM_MB: u32 = 1536;

/// Open MPI is Debian's, and the others are environments from conda-forge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Package {
    Torch,
    Dask,
    Julia,
    Mpich,
    OpenMpi,
}

impl Package {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Torch => "torch",
            Self::Dask => "dask",
            Self::Julia => "julia",
            Self::Mpich => "mpich",
            Self::OpenMpi => "open-mpi",
        }
    }

    fn top(self) -> String {
        format!("{PROGRAMS}/{}", self.name())
    }

    /// The path of one of its programs, on the guests and for [`Software::run`].
    pub(crate) fn bin(self, program: &str) -> String {
        match self {
            Self::OpenMpi => format!("/usr/bin/{program}"),
            _ => format!("{}/bin/{program}", self.top()),
        }
    }

    /// The command that adds or removes its links in `/usr` and `/etc`.
    fn link(self, verb: &str) -> String {
        match self {
            Self::OpenMpi => format!("python3 -IS {}/link.py {verb}", self.top()),
            _ => ":".into(),
        }
    }
}

/// Gives a scenario equal nodes with the packaged defaults, on which it can use [`with_programs`].
pub(crate) const fn listed(scenario: Scenario) -> Scenario {
    let prepare = || Software::ensure_programs().map(drop);
    Scenario { has_programs: true, prepare, ..scenario.alike() }
}

/// Runs a test while the packages are installed on all nodes. The test must end its jobs.
pub(crate) fn with_programs(
    cluster: &mut Cluster,
    packages: &[Package],
    test: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    install(cluster, packages)?;
    let result = test(cluster);
    let remove = |it: &Package| {
        let (top, unlink) = (it.top(), it.link("remove"));
        format!("if mountpoint -q {top}; then {unlink}; umount -l {top}; rmdir {top}; fi")
    };
    result.and(on_all(cluster, &Vec::from_iter(packages.iter().map(remove))))
}

/// Installs packages on each node that lacks them, such as one that has been powered off.
pub(crate) fn install(cluster: &mut Cluster, packages: &[Package]) -> Result<()> {
    plug_all(cluster, &Software::ensure_programs()?)?;
    let add = |it: &Package| {
        let (name, top, link) = (it.name(), it.top(), it.link("add"));
        let mount = format!("mount --mkdir -o ro,X-mount.subdir={name} {DEVICE} {top}");
        format!("mountpoint -q {top} || {mount}; {link}")
    };
    on_all(cluster, &Vec::from_iter(packages.iter().map(add)))
}

fn on_all(cluster: &Cluster, lines: &[String]) -> Result<()> {
    let line = format!("set -e; {}", lines.join("; "));
    (1..=cluster.len()).try_for_each(|node| cluster.sh(node, &line).map(drop))
}

/// Compiles a C program with an MPI library, once and on the host.
pub(crate) fn compile_mpi(library: Package, source: &str) -> Result<PathBuf> {
    let compiler = library.bin("mpicc");
    // The compiler that conda would install with MPICH adds this search path by itself.
    let path = match library {
        Package::Mpich => format!("-Wl,-rpath,{}/lib", library.top()),
        _ => String::new(),
    };
    let line = format!("MPICH_CC=gcc {compiler} -O2 {path} -o result -x c input -x none -lm");
    Software::ensure_programs()?.result_of(&line, source)
}

/// `cargo testbed programs`.
pub(crate) fn provide(instance: Instance, packages: &[Package], file: Option<&Path>) -> Result<()> {
    let mut cluster = Cluster::of(instance)?;
    install(&mut cluster, packages)?;
    let Some(file) = file else { return Ok(()) };
    let source = fs::read_to_string(file).with_context(|| file.display().to_string())?;
    let Some(stem) = file.file_stem() else { bail!("{} is not a file", file.display()) };
    for library in packages.iter().filter(|it| matches!(it, Package::Mpich | Package::OpenMpi)) {
        let program = compile_mpi(*library, &source)?;
        let path = format!("/usr/local/bin/{}-{}", stem.display(), library.name());
        (1..=cluster.len()).try_for_each(|node| cluster.push(node, &program, &path))?;
    }
    Ok(())
}
