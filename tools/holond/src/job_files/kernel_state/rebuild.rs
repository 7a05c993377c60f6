//! Recreates the kernel state of a job in namespaces where none of its processes runs yet.

use super::format::{Identity, Origin, State, Unnamed};
use super::system_v;
use crate::host::ipc::{self, Anchor};
use crate::host::rights::as_user;
use crate::host::users::Account;
use crate::init::portable::{below, SCRATCH};
use crate::job_files::candidate::{link_to, open_regular};
use crate::job_files::digest::path_of;
use crate::job_files::stubs::Renumbered;
use crate::job_files::JobFiles;
use crate::kernel::relocation::Provided;
use anyhow::{ensure, Context, Result};
use nix::fcntl::{fcntl, openat2, FcntlArg, OFlag, OpenHow, ResolveFlag, SealFlag};
use nix::sys::memfd::{memfd_create, MFdFlags};
use nix::sys::stat::futimens;
use nix::sys::time::TimeSpec;
use std::collections::{HashMap, HashSet};
use std::fs::{self, File, OpenOptions, Permissions};
use std::os::fd::AsFd;
use std::os::unix::fs::{fchown, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use xattr::FileExt;

/// Where a deleted file goes if the job can write to no directory on its former path.
const FALLBACK_DIR: &str = "/var/tmp";

/// The namespaces of a job on this node.
pub(super) struct Place {
    /// The PID of its init.
    pub(super) pid: i32,
    root: File,
    account: Account,
}

impl Place {
    pub(super) fn new(pid: i32, account: &Account) -> Result<Self> {
        let root = File::open(format!("/proc/{pid}/root")).context("the job's root directory")?;
        Ok(Self { pid, root, account: account.clone() })
    }

    /// Looks up one of the job's paths with its user's rights.
    pub(super) fn open(&self, path: &Path) -> Result<File> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS);
        as_user(&self.account, || Ok(openat2(&self.root, path, how)?.into()))
    }

    /// Whether a file is on the tmpfs of a portable job's temporary files.
    fn is_temporary(&self, file: &File) -> bool {
        let store = fs::metadata(below(&link_to(&self.root), SCRATCH.path));
        store.is_ok_and(|store| file.metadata().is_ok_and(|it| it.dev() == store.dev()))
    }
}

/// The copy of one file.
struct Replica {
    file: File,
    /// The mappings that stand for shared memory without a descriptor.
    anchors: Vec<Anchor>,
}

/// Hands a copy to the module.
type Provide<'a> = &'a dyn Fn(&Identity, Provided<'_>) -> nix::Result<()>;

/// The copies that have been created for one job.
pub(super) struct Rebuild {
    place: Place,
    replicas: HashMap<Identity, Replica>,
    /// How many more may be among the temporary files, whose inode numbers they must not take.
    pub(super) spare_numbers: usize,
}

impl Rebuild {
    pub(super) fn new(place: Place) -> Self {
        Self { place, replicas: HashMap::new(), spare_numbers: usize::MAX }
    }

    /// Removes all copies but those of `wanted`, which frees the keys and IDs of segments.
    pub(super) fn retain(&mut self, wanted: &[Unnamed]) -> Result<()> {
        let wanted: HashSet<_> = wanted.iter().map(|it| &it.identity).collect();
        for identity in self.replicas.keys().filter(|it| !wanted.contains(it)) {
            if let Origin::Segment { header, .. } = identity.origin {
                ipc::within(self.place.pid, || Ok(ipc::remove_segment(header.id)?))?;
            }
        }
        self.replicas.retain(|it, _| wanted.contains(it));
        Ok(())
    }

    /// Creates an empty copy, and returns a descriptor that has to be closed before
    /// [`Self::install`]. `None` if the file needs no copy, or has to wait for an inode number.
    pub(super) fn create(&mut self, of: &Unnamed) -> Result<Option<File>> {
        let replica = self.replicate(of);
        let replica = replica.with_context(|| format!("cannot recreate {of}"))?;
        let Some(replica) = replica else { return Ok(None) };
        let file = replica.file.try_clone()?;
        self.spare_numbers -= usize::from(self.place.is_temporary(&file));
        ensure!(self.replicas.insert(of.identity.clone(), replica).is_none(), "{of} occurs twice");
        Ok(Some(file))
    }

    fn replicate(&self, of: &Unnamed) -> Result<Option<Replica>> {
        let (Place { pid, account, .. }, len) = (&self.place, usize::try_from(of.len)?);
        let plain = |file| Replica { file, anchors: Vec::new() };
        let anchors = match &of.identity.origin {
            Origin::Linked { .. } => return Ok(None),
            Origin::Deleted { path } => return Ok(self.create_deleted(path_of(path))?.map(plain)),
            Origin::Memfd { name, .. } => {
                let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING;
                let file = as_user(account, || Ok(memfd_create(path_of(name), flags)?))?;
                return Ok(Some(plain(file.into())));
            }
            Origin::Anonymous => vec![as_user(account, || Ok(Anchor::anonymous(len)?))?],
            Origin::Segment { header, is_removed } => {
                ipc::within(*pid, || system_v::create_segment(header, len, *is_removed))?.into()
            }
        };
        let file = OpenOptions::new().read(true).write(true).open(anchors[0].link())?;
        Ok(Some(Replica { file, anchors }))
    }

    /// The copy is on the mount of the original, so that `linkat` can still give it a name.
    fn create_deleted(&self, former: &Path) -> Result<Option<File>> {
        let create = |path: &Path| {
            let directory = self.place.open(path)?;
            if self.spare_numbers == 0 && self.place.is_temporary(&directory) {
                return Ok(None);
            }
            let mut options = OpenOptions::new();
            options.read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE);
            as_user(&self.place.account, || Ok(Some(options.open(link_to(&directory))?)))
        };
        let nearest = former.ancestors().skip(1).map(create).find(Result::is_ok);
        nearest.unwrap_or_else(|| create(Path::new(FALLBACK_DIR)))
    }

    /// Completes the state. The copies must have their content, and the job's other files their
    /// names.
    pub(super) fn install(
        mut self,
        it: &JobFiles,
        job: u32,
        state: &State,
    ) -> Result<Vec<Renumbered>> {
        let device = it.node.device.as_ref().with_context(|| it.node.module_problem.clone())?;
        let provide: Provide<'_> =
            &|of, copy| device.provide_file(job, (of.number, of.born_ns), copy);
        let renumbered = state.files.iter().filter(|it| it.shown[1] != 0).filter_map(|of| {
            let replica = self.replicas.get(&of.identity).filter(|it| it.anchors.is_empty())?;
            Some(replica.file.metadata().map(|it| ([it.dev(), it.ino()], of.shown)))
        });
        let renumbered = renumbered.collect::<Result<_, _>>()?;
        for file in &state.files {
            self.finish_file(file, provide).with_context(|| format!("cannot recreate {file}"))?;
        }
        ipc::within(self.place.pid, || system_v::create_all(&state.semaphores, &state.queues))?;
        Ok(renumbered)
    }

    fn finish_file(&mut self, of: &Unnamed, provide: Provide<'_>) -> Result<()> {
        let provide = |what: Provided<'_>| Ok(provide(&of.identity, what)?);
        if let Origin::Linked { path } = &of.identity.origin {
            let file = self.place.open(path_of(path))?;
            let data = file.metadata()?;
            ensure!(data.is_file() && data.len() == of.len, "it was not copied with the job");
            // The module takes no `O_PATH` descriptor.
            let file = as_user(&self.place.account, || Ok(open_regular(&file)?))?;
            return provide(Provided::Linked(file.as_fd()));
        }
        let Replica { file, anchors } = self.replicas.remove(&of.identity).context("no copy")?;
        if !anchors.is_empty() {
            return anchors.iter().try_for_each(|it| provide(Provided::Mapped(it.address())));
        }
        file.set_len(of.len)?;
        fchown(&file, Some(of.owner.0), Some(of.owner.1))?;
        // The copy may have inherited an ACL from its directory. If it has none, this fails.
        drop(file.remove_xattr("system.posix_acl_access"));
        for (name, value) in &of.extended {
            file.set_xattr(path_of(name), value)?;
        }
        // This comes after all changes that clear the set-ID bits.
        file.set_permissions(Permissions::from_mode(of.mode_for(&self.place.account)))?;
        let [accessed, modified] = [of.accessed, of.modified].map(|it| TimeSpec::new(it.0, it.1));
        futimens(&file, &accessed, &modified)?;
        if let Origin::Memfd { seals, .. } = of.identity.origin {
            fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::from_bits_retain(seals)))?;
            return provide(Provided::Created(file.as_fd()));
        }
        // A file that is open for writing could not be the program of a process.
        provide(Provided::Created(File::open(link_to(&file))?.as_fd()))
    }
}
