//! Chooses the directories that a new job carries, and finds them when its namespaces are created.
//! [`crate::home_move`] copies them.

use super::environments::may_lead_out;
use super::given::Search;
use super::lifecycle::refusal::cant;
use super::Jobs;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::given::Given;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::store;
use crate::host::encryption::{is_encrypted, Encrypted};
use crate::host::restrictions::{protection, Restrictions};
use crate::host::users::Account;
use crate::host::{mounts, rights};
use crate::init::carried::{is_reserved, CarriedMount, Source};
use crate::init::portable::SCRATCH;
use crate::node::Node;
use anyhow::{bail, Context, Result};
use holon_api::request::RunSpec;
use holon_api::ApiError;
use holon_filetree::discard;
use nix::fcntl::{openat2, AtFlags, OFlag, OpenHow, ResolveFlag, AT_FDCWD};
use nix::unistd::{faccessat, AccessFlags};
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Below the state directory, the private copies and what is known about the originals.
pub(crate) const DIR: &str = "carried";
/// The most directories of one job.
pub(crate) const DIRECTORIES_MAX: usize = 64;
/// The most entries of one tree. All of them are examined while the job is frozen.
pub(crate) const ENTRIES_MAX: usize = 100_000;
/// The owner of the stubs that stand for files which have stayed behind: the highest valid UID.
pub(crate) const STUB_OWNER: u32 = u32::MAX - 1;
/// A larger working directory is carried only on request.
pub(super) const IMPLICIT_LEN_MAX: u64 = 1 << 30;

/// What this node stores about one carried directory.
pub(crate) struct Place {
    /// The directory for all places of the job.
    pub(crate) parent: PathBuf,
    /// A hash of the directory's path. A restore can change its index in the record.
    name: String,
}

impl Place {
    pub(crate) fn of(node: &Node, record: &JobRecord, index: usize) -> Self {
        Self::at(node, record, record.carried[index].path())
    }

    /// The place for a directory that the record need not list yet.
    pub(crate) fn at(node: &Node, record: &JobRecord, path: &Path) -> Self {
        let hash = xxhash_rust::xxh3::xxh3_128(path.as_os_str().as_encoded_bytes());
        Self { parent: Self::parent_of(node, record), name: format!("{hash:032x}") }
    }

    pub(crate) fn parent_of(node: &Node, record: &JobRecord) -> PathBuf {
        // The last member of a group can go on to a third node, whose release may know no groups.
        if let Some(group) = record.group.as_ref().filter(|it| it.opposite(node.own()).is_some()) {
            return node.state_dir.join(DIR).join(&group.id);
        }
        // Job numbers are reused.
        let started: String = record.started.chars().filter(char::is_ascii_digit).collect();
        let top = record.account.tenant_disk().unwrap_or_else(|| node.state_dir.join(DIR));
        top.join(format!("{}-{started}", record.job))
    }

    pub(crate) fn create_parent(&self) -> Result<()> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.parent);
        created.with_context(|| format!("cannot create {}", self.parent.display()))
    }

    /// The private copy.
    pub(crate) fn copy(&self) -> PathBuf {
        self.parent.join(&self.name)
    }

    /// The description of the original as the job has left it.
    pub(crate) fn baseline(&self) -> PathBuf {
        self.copy().with_extension("baseline")
    }

    /// What a commit is about to change in the baseline.
    pub(crate) fn intent(&self) -> PathBuf {
        self.copy().with_extension("intent")
    }

    /// The listing of a restored checkpoint, until it has become the baseline.
    pub(crate) fn ancestor(&self) -> PathBuf {
        self.copy().with_extension("ancestor")
    }

    /// What the last write-back or rollback has replaced and removed.
    pub(crate) fn changes(&self) -> PathBuf {
        self.copy().with_extension("changes")
    }

    /// What a write-back has left alone, although a lost run may have changed it.
    pub(crate) fn doubts(&self) -> PathBuf {
        self.copy().with_extension("doubts")
    }

    /// It exists if a sync of the job's originals has failed, and its mtime tells when. All of its
    /// places share it, because an ordinary job has none until it is restored.
    pub(crate) fn unsynced(&self) -> PathBuf {
        self.parent.join("unsynced")
    }

    /// Creates that file, durably. After a power cut, the missing pages would otherwise pass for a
    /// change by another program, and the job's copy of them would be deleted.
    pub(crate) fn note_unsynced(&self) -> Result<()> {
        self.create_parent()?;
        let create = || {
            fs::File::create(self.unsynced())?.sync_all()?;
            // The two directories above it may be new too.
            self.parent.ancestors().take(3).try_for_each(|it| fs::File::open(it)?.sync_all())
        };
        create().with_context(|| format!("cannot write to {}", self.parent.display()))
    }

    /// When the job has last begun to work in the original, in seconds and nanoseconds.
    pub(crate) fn used_since(&self) -> Option<(i64, i64)> {
        let noted = fs::metadata(self.copy().with_extension("boot")).ok()?;
        Some((noted.mtime(), noted.mtime_nsec()))
    }

    /// Records that the job works in the original during this boot.
    pub(crate) fn note_use(&self) -> Result<()> {
        self.create_parent()?;
        for stale in [self.intent(), self.ancestor(), self.baseline()] {
            let _ = discard::remove_own(stale);
        }
        let boot = procfs::sys::kernel::random::boot_id()?;
        Ok(store::put(&self.parent, &format!("{}.boot", self.name), boot.as_bytes())?)
    }

    /// Whether the node has booted since the job last worked in the original.
    pub(crate) fn has_booted_since_use(&self) -> bool {
        let then = fs::read_to_string(self.copy().with_extension("boot")).ok();
        then.zip(procfs::sys::kernel::random::boot_id().ok()).is_some_and(|(then, now)| then != now)
    }
}

/// The mount of the original, or of this node's private copy.
pub(crate) fn mount(node: &Node, record: &JobRecord, index: usize, is_copy: bool) -> CarriedMount {
    let source = match is_copy {
        true => Source::Copy(Place::of(node, record, index).copy()),
        false => Source::Original(record.account.clone()),
    };
    let Carried { path, restrictions, .. } = &record.carried[index];
    CarriedMount { path: path.clone(), source, restrictions: *restrictions }
}

/// The mounts for a command that starts from its beginning on this node.
pub(crate) fn mounts_for_start(jobs: &Jobs, record: &JobRecord) -> Result<Vec<CarriedMount>> {
    let own = Some(jobs.node.own());
    let mut all = Vec::new();
    for (index, carried) in record.carried.iter().enumerate() {
        match carried.copy_on.or(carried.node) {
            holder if holder == own => {}
            // The node with the copy of the lost run puts it into the user's store.
            _ if carried.node == own => {
                jobs.cluster.change_job(record.job, |it| it.carried[index].copy_on = None);
            }
            holder => bail!(
                "its directory {} is on {}; only --checkpoint-every keeps a second copy",
                carried.path().display(),
                holder.map_or("no node".into(), |slot| jobs.node.config.name(slot))
            ),
        }
        if carried.copy_on != own {
            Place::of(&jobs.node, record, index).note_use()?;
        }
        all.push(mount(&jobs.node, record, index, carried.copy_on == own));
    }
    Ok(all)
}

/// Another job that carries all or a part of this node's directory `path`.
pub(crate) fn neighbour(jobs: &Jobs, job: u32, path: &Path) -> Option<u32> {
    let overlaps = |record: &JobRecord, it: &Carried| {
        let is_nested = it.path().starts_with(path) || path.starts_with(it.path());
        is_nested && record.has_all_of(it) && it.node == Some(jobs.node.own())
    };
    let state = jobs.cluster.state();
    let is_active = |it: &&JobRecord| !matches!(it.state(), JobState::Ended | JobState::Lost);
    let mut others = state.jobs.all().filter(|it| it.job != job).filter(is_active);
    others.find(|job| job.carried.iter().any(|it| overlaps(job, it))).map(|it| it.job)
}

/// The files of a new job.
#[derive(Default)]
pub(crate) struct Chosen {
    pub(crate) carried: Vec<Carried>,
    pub(crate) given: Given,
}

/// Chooses the files of a new portable job. If it carries its working directory, this resolves the
/// symbolic links in `spec.cwd`.
pub(crate) fn choose(
    jobs: &Jobs,
    spec: &mut RunSpec,
    account: &Account,
) -> Result<Chosen, ApiError> {
    if !spec.portable || spec.service.is_some() {
        return Ok(Chosen::default());
    }
    if spec.carry.len() >= DIRECTORIES_MAX {
        return Err(cant(format!("a job can carry at most {DIRECTORIES_MAX} directories")));
    }
    let cwd = PathBuf::from(OsString::from(spec.cwd.clone()));
    let (mut all, mut links) = (Vec::new(), Vec::new());
    for name in spec.carry.iter().map(|it| cwd.join(OsString::from(it.clone()))) {
        let path = canonical(account, &name).map_err(|error| refuse(&name, &error))?;
        links.extend(measure(account, &path, &[]).map_err(|error| refuse(&name, &error))?.links);
        all.push(path);
    }
    // The start of the command reports a working directory that does not exist.
    let cwd = canonical(account, &cwd).ok();
    let is_new =
        |cwd: &PathBuf| !all.iter().any(|it| cwd.starts_with(it)) && needs_carrying(spec, cwd);
    let implicit = cwd.clone().filter(is_new);
    all.extend(implicit.clone());
    super::lent::check_carried(spec, account, &all)?;
    let failed = |error: anyhow::Error| cant(format!("cannot find its files: {error:#}"));
    let search = Search::begin(spec, account, &all).map_err(failed)?;
    let is_sandboxed = spec.may_leave || account.sandbox.is_some();
    let shared =
        implicit.as_ref().filter(|_| !is_sandboxed).map(|it| search.large_environments(it));
    let shared = shared.unwrap_or_default();
    if let Some(cwd) = &implicit {
        links.extend(check_implicit(account, cwd, &shared)?.links);
    }
    if let Some(cwd) = cwd.filter(|cwd| all.iter().any(|it| cwd.starts_with(it))) {
        spec.cwd = cwd.as_os_str().into();
    }
    let mut found = search.finish(links, &shared).map_err(failed)?;
    if is_sandboxed {
        found = found.within(&all);
    }
    found.given.node = Some(jobs.node.own()).filter(|_| !found.given.places.is_empty());
    let carried = |path: &PathBuf| Carried {
        restrictions: Restrictions::of(path),
        ..Carried::new(path, jobs.node.own(), shared.iter().any(|it| it.starts_with(path)))
    };
    Ok(Chosen { carried: found.carried.iter().map(carried).collect(), given: found.given })
}

fn refuse(path: &Path, error: &anyhow::Error) -> ApiError {
    cant(format!("cannot carry {}: {error:#}", path.display()))
}

/// Checks that a working directory can be carried without a request.
fn check_implicit(account: &Account, cwd: &Path, shared: &[PathBuf]) -> Result<Measured, ApiError> {
    let fix = "start the job in a directory of its own, or choose one with --cwd";
    let what = if rights::as_user(account, || Ok(is_encrypted(cwd))).unwrap_or(true) {
        "encrypted, unlike its copies"
    } else if canonical(account, Path::new(&account.home)).is_ok_and(|it| it.starts_with(cwd)) {
        "a whole home directory"
    } else {
        let measured =
            measure(account, cwd, shared).map_err(|error| refuse(cwd, &error).fix(fix))?;
        if measured.len <= IMPLICIT_LEN_MAX {
            return Ok(measured);
        }
        "more than 1 GiB"
    };
    Err(cant(format!("it would carry {}, which is {what}", cwd.display()))
        .fix(format!("{fix}; to carry it anyway, add `--carry {}`", cwd.display())))
}

/// Resolves a user's path. The links in `/proc/self` are refused, because a thread may read them
/// whatever its rights are, and they name the files of other jobs.
pub(crate) fn canonical(account: &Account, path: &Path) -> Result<PathBuf> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let open = || Ok(openat2(AT_FDCWD, path, how).map_err(std::io::Error::from)?);
    let pinned = rights::as_user(account, open)?;
    Ok(fs::read_link(format!("/proc/self/fd/{}", pinned.as_raw_fd()))?)
}

/// Whether a portable job has a directory of its own at this path.
pub(crate) fn is_temporary(path: &Path) -> bool {
    SCRATCH.directories.iter().any(|(_, place)| path == Path::new(place))
}

fn needs_carrying(spec: &RunSpec, cwd: &Path) -> bool {
    // Every home has the NFS directories, but a checkpoint does not.
    let is_shared = |top: PathBuf| match cwd.starts_with(&top) {
        true => spec.checkpoint_every_ms.is_none(),
        false => top.starts_with(cwd),
    };
    let nfs = mounts::nfs_of("self").unwrap_or_default();
    !is_reserved(cwd) && !is_temporary(cwd) && !nfs.iter().map(|it| it.path()).any(is_shared)
}

/// What is in a directory.
pub(super) struct Measured {
    /// The space that its files take.
    pub(super) len: u64,
    /// The symbolic links that may lead out of it.
    pub(super) links: Vec<PathBuf>,
}

/// Checks that a directory can be carried, without the directories `left` in it.
pub(super) fn measure(account: &Account, top: &Path, left: &[PathBuf]) -> Result<Measured> {
    if is_reserved(top) || is_temporary(top) {
        bail!("it is a system directory, which a portable job gets from its home");
    }
    for point in mounts::points::<Vec<_>>()? {
        if point != top && point.starts_with(top) {
            bail!("another file system is mounted at {}", point.display());
        }
    }
    let check_flags = |path: &Path| match protection(path) {
        Some(flag) => bail!("{} is {flag}, which a copy would not be", path.display()),
        None => Ok(()),
    };
    rights::as_user(account, || {
        check_flags(top)?;
        let takes_encrypted = is_encrypted(top);
        let (mut pending, mut count, mut len) = (vec![top.to_owned()], 0, 0);
        let mut links = Vec::new();
        while let Some(directory) = pending.pop() {
            let entries = fs::read_dir(&directory);
            for entry in entries.with_context(|| format!("cannot read {}", directory.display()))? {
                let path = entry?.path();
                let Ok(data) = path.symlink_metadata() else { continue };
                (count, len) = (count + 1, len + data.blocks() * 512);
                anyhow::ensure!(count < ENTRIES_MAX, "it has more than {ENTRIES_MAX} files");
                check_flags(&path)?;
                if !takes_encrypted && is_encrypted(&path) {
                    bail!(Encrypted::new(path.display()));
                }
                if data.is_dir() {
                    pending.extend(Some(path).filter(|it| !left.contains(it)));
                } else if data.is_symlink() {
                    links.extend(Some(path).filter(|it| may_lead_out(it)));
                } else if data.is_file() {
                    let access = faccessat(AT_FDCWD, &path, AccessFlags::R_OK, AtFlags::AT_EACCESS);
                    if access == Err(nix::errno::Errno::EACCES) {
                        bail!("{} may not read {}", account.name, path.display());
                    }
                }
            }
        }
        Ok(Measured { len, links })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_simkit::encryption::with_encryption;

    #[test]
    fn an_encrypted_directory_is_carried_only_if_it_is_named() {
        holon_simkit::needs_root!();
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let root = crate::host::users::account("root").expect("everywhere");
        with_encryption(|top| {
            let count = |cwd: &str, carry: &[&str]| {
                let carry = carry.iter().map(|it| top.join(it).as_os_str().into()).collect();
                let cwd = top.join(cwd).as_os_str().into();
                let mut spec = RunSpec { portable: true, cwd, carry, ..RunSpec::default() };
                choose(&jobs, &mut spec, &root).map(|it| it.carried.len()).map_err(|it| it.why)
            };
            assert_eq!(count("plain", &[]), Ok(1));
            assert_eq!(count("mixed/secret", &["mixed/secret"]), Ok(1));
            assert_eq!(count("plain", &["mixed/secret"]), Ok(2));
            for (cwd, carry) in [
                ("mixed/secret", &[][..]),
                ("mixed/secret", &["plain"]),
                ("mixed", &[]),
                ("plain", &["mixed"]),
            ] {
                assert!(count(cwd, carry).is_err_and(|why| why.contains("is encrypted")), "{cwd}");
            }
        });
    }
}
