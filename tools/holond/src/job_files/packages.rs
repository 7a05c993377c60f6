//! Compares the packages of two machines that cannot exchange [trees](super::software).
//!
//! A lender needs the same versions as the job's cluster. A node of release 0.3.0 gives a job its
//! own installation, so it needs the same packages in any version, and the same unpackaged files.

use super::blocked::{refusal, Blocked, Cause};
use super::digest::path_of;
use super::digest::FileDigest;
use super::JobFiles;
use crate::host::{mounts, text};
use crate::rpc::request;
use anyhow::{bail, ensure, Context, Result};
use holon_api::arg::Arg;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const PACKAGES: &str = "/var/lib/dpkg/status";
/// The packages that have the kernel's version in their names. No job runs their files.
const OF_A_KERNEL: [&str; 6] = [
    "linux-image-",
    "linux-headers-",
    "linux-kbuild-",
    "linux-modules-",
    "linux-binary-",
    "linux-base-",
];
const UNMANAGED: [&str; 2] = ["/usr/local", "/opt"];
/// The number of files in one request.
const BATCH_LEN: usize = 4096;
/// How long a successful check is reused, so that a drain makes it once for each target.
const VALID_TIME: Duration = Duration::from_secs(10);

/// When each node was last found to have this one's software.
#[derive(Default)]
pub(crate) struct Checked(Mutex<HashMap<u32, Arc<Mutex<Option<Instant>>>>>);

/// A file that no package manages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    path: Arg,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    Directory,
    Link(Arg),
    File { len: u64, is_executable: bool, modified: (i64, i64) },
    Other,
}

/// Checks the node in slot `to`, which runs release 0.3.0. Only for cluster version 10.
pub(crate) fn check(it: &JobFiles, to: u32) -> Result<(), Blocked> {
    // Moves to one node share a check, and do not wait for that of another.
    let of_node = it.packages.0.lock().entry(to).or_default().clone();
    let mut checked = of_node.lock();
    if checked.is_some_and(|time| time.elapsed() < it.node.time(VALID_TIME)) {
        return Ok(());
    }
    let unreadable = |error| Blocked::new(Cause::Job, error);
    it.ask_target(to, &ComparePackages(packages().map_err(unreadable)?), &[])?;
    for batch in unmanaged().map_err(unreadable)?.chunks(BATCH_LEN) {
        let unsure = it.ask_target(to, &CompareListing(batch.to_vec()), &[])?;
        let digests = unsure.iter().map(|path| it.digests.of_path(Path::new("/"), path_of(path)));
        let digests = digests.collect::<Result<_>>().map_err(unreadable)?;
        it.ask_target(to, &CompareContents(digests), &[])?;
    }
    *checked = Some(Instant::now());
    Ok(())
}

/// The packages that a job of this node may be using.
fn packages() -> Result<Vec<String>> {
    Ok(installed(&status()?).into_keys().collect())
}

/// The packages that a job in a sandbox may be using, as `name=version`.
pub(crate) fn versions() -> Result<Vec<String>> {
    Ok(versions_in(&status()?))
}

/// Such a job cannot reach a daemon, so a lender may run another release of Holon.
fn versions_in(status: &str) -> Vec<String> {
    let is_holon =
        |name: &str| name == "clusterctl" || name == "holond" || name.starts_with("holon-");
    let others = installed(status).into_iter().filter(|(name, _)| !is_holon(name));
    others.map(|(name, version)| format!("{name}={version}")).collect()
}

fn status() -> Result<String> {
    text::read(PACKAGES).context(PACKAGES)
}

/// The versions of the installed packages in a status file of dpkg, by `name:architecture`.
fn installed(status: &str) -> BTreeMap<String, String> {
    let named = |stanza: &str| {
        let field = |name: &str| stanza.lines().find_map(|line| line.strip_prefix(name));
        let name =
            field("Package: ").filter(|name| !OF_A_KERNEL.iter().any(|it| name.starts_with(it)))?;
        field("Status: ").filter(|state| state.ends_with(" installed"))?;
        let name = match field("Architecture: ")? {
            "all" | "amd64" => name.to_owned(),
            other => format!("{name}:{other}"),
        };
        Some((name, field("Version: ").unwrap_or_default().to_owned()))
    };
    status.split("\n\n").filter_map(named).collect()
}

/// Checks that this node has the packages of another.
pub(super) fn has_packages(wanted: &[String]) -> Result<()> {
    includes(packages()?, wanted)
}

/// Checks that this machine has the [`versions`] of another.
pub(crate) fn has_versions(wanted: &[String]) -> Result<()> {
    match wanted {
        [] => Ok(()),
        _ => includes(versions()?, wanted),
    }
}

fn includes(ours: Vec<String>, wanted: &[String]) -> Result<()> {
    const NAMED_MAX: usize = 10;
    let ours = BTreeSet::from_iter(ours);
    let missing: Vec<&str> =
        wanted.iter().filter(|it| !ours.contains(*it)).map(|it| &**it).collect();
    let names = missing[..missing.len().min(NAMED_MAX)].join(" ");
    match missing.len() {
        0 => Ok(()),
        1..=NAMED_MAX => bail!("install these packages of the job's home there: {names}"),
        count => bail!("install {count} packages of the job's home there, starting with: {names}"),
    }
}

fn unmanaged() -> Result<Vec<Listed>> {
    let shared: Vec<PathBuf> = mounts::nfs_of("self")?.iter().map(|it| it.path()).collect();
    let mut todo: Vec<PathBuf> =
        UNMANAGED.iter().map(PathBuf::from).filter(|it| it.is_dir()).collect();
    let mut all = Vec::new();
    while let Some(path) = todo.pop() {
        // Python writes its caches on each node as it needs them.
        if shared.contains(&path) || path.ends_with("__pycache__") {
            continue;
        }
        let content = content_of(&path)?;
        if content == Content::Directory {
            for entry in fs::read_dir(&path).with_context(|| path.display().to_string())? {
                todo.push(entry?.path());
            }
        }
        all.push(Listed { path: path.as_os_str().into(), content });
    }
    Ok(all)
}

fn content_of(path: &Path) -> Result<Content> {
    let data = fs::symlink_metadata(path).with_context(|| path.display().to_string())?;
    Ok(match data.file_type() {
        kind if kind.is_dir() => Content::Directory,
        kind if kind.is_symlink() => Content::Link(fs::read_link(path)?.as_os_str().into()),
        kind if kind.is_file() => Content::File {
            len: data.len(),
            is_executable: data.mode() & 0o111 != 0,
            modified: (data.mtime(), data.mtime_nsec()),
        },
        _ => Content::Other,
    })
}

/// Compares another node's files with ours. As for rsync, the same size and time of modification
/// imply the same content. Returns the files that differ only in that time.
pub(crate) fn compare(theirs: Vec<Listed>) -> Result<Vec<Arg>> {
    let mut unsure = Vec::new();
    for Listed { path, content } in theirs {
        let ours = content_of(path_of(&path))?;
        let undated = |content: &Content| match *content {
            Content::File { len, is_executable, .. } => Some((len, is_executable)),
            _ => None,
        };
        if ours != content {
            let is_similar = undated(&ours).is_some() && undated(&ours) == undated(&content);
            ensure!(is_similar, "its {} differs from that of the job's home", path.to_lossy());
            unsure.push(path);
        }
    }
    Ok(unsure)
}

/// Checks that the receiver has these packages installed, in any version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ComparePackages(pub(super) Vec<String>);
request!(ComparePackages => ());

/// Checks that the receiver has these files. The reply lists those whose content may differ.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CompareListing(pub(super) Vec<Listed>);
request!(CompareListing => Vec<Arg>);

/// Checks that the receiver's files have this content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CompareContents(pub(super) Vec<FileDigest>);
request!(CompareContents => ());

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |_, ComparePackages(names), _| has_packages(&names).map_err(refusal));
    handlers.add(handle, |_, CompareListing(all), _| compare(all).map_err(refusal));
    handlers.add(handle, |it, CompareContents(files), _| {
        it.digests.compare(Path::new("/"), &files).map_err(refusal)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_and_kernels_do_not_count() {
        let stanza = |name, state, architecture| {
            format!("Package: {name}\nStatus: install ok {state}\nArchitecture: {architecture}\n\n")
        };
        let status = [
            stanza("libc6", "installed", "amd64"),
            stanza("libc6", "installed", "i386"),
            stanza("gone", "config-files", "all"),
            stanza("broken", "half-installed", "all"),
            stanza("linux-image-7.2.6", "installed", "amd64"),
        ];
        assert_eq!(
            Vec::from_iter(installed(&status.concat()).into_keys()),
            ["libc6", "libc6:i386"]
        );
    }

    #[test]
    fn a_lender_needs_the_same_versions_except_of_holon() {
        let of = |name: &str, version: &str| {
            let fields = "Status: install ok installed\nArchitecture: all";
            versions_in(&format!("Package: {name}\n{fields}\nVersion: {version}\n"))
        };
        includes(of("jq", "1.7"), &of("jq", "1.7")).expect("the same");
        includes(of("holond", "2"), &of("holond", "1")).expect("ignored");
        let error = includes(of("jq", "1.8"), &of("jq", "1.7")).expect_err("another version");
        assert!(error.to_string().ends_with(": jq=1.7"), "{error}");
    }

    #[test]
    fn only_a_different_time_needs_a_digest() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let listed = |content| vec![Listed { path: file.path().as_os_str().into(), content }];
        let with_len = |len| listed(Content::File { len, is_executable: false, modified: (1, 0) });
        assert!(compare(listed(content_of(file.path()).expect("there"))).expect("same").is_empty());
        assert_eq!(compare(with_len(0)).expect("similar").len(), 1);
        assert!(compare(with_len(1)).is_err() && compare(listed(Content::Directory)).is_err());
    }
}
