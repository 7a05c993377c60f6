//! A directory and a store.

use holon_filetree::{
    Attributes, Change, Fs, New, Options, Origin, Real, Stat, Store, Transaction,
};
use rustix::fs::{Mode, OFlags};
use rustix::process::{geteuid, Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const NOBODY: u32 = 65534;

pub(crate) struct Rig {
    pub(crate) top: PathBuf,
    pub(crate) kept: PathBuf,
    pub(crate) store: Store,
}

/// Runs a test without privileges, which would hide every mistake about permissions.
pub(crate) fn as_user(test: impl FnOnce(&Rig) + Send) {
    let base = tempfile::tempdir().expect("a directory");
    chmod(base.path(), 0o777);
    let run = || {
        if geteuid().is_root() {
            let (uid, gid) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
            // A user namespace may have no other user.
            let _ = set_thread_groups(&[])
                .and_then(|()| set_thread_res_gid(gid, gid, gid))
                .and_then(|()| set_thread_res_uid(uid, uid, uid));
        }
        test(&Rig::new(base.path()));
    };
    std::thread::scope(|scope| scope.spawn(run).join()).expect("the test passes");
}

/// Runs the calling test again in a mount namespace, where it can call [`mount`].
pub(crate) fn with_mounts(test: impl FnOnce(&Rig)) {
    const BASE: &str = "HOLON_FILETREE_TEST_BASE";
    if let Some(base) = std::env::var_os(BASE) {
        return test(&Rig::new(base.as_ref()));
    }
    let base = tempfile::tempdir().expect("a directory");
    holon_simkit::privileges::repeat_with_mounts(&[(BASE, base.path().as_os_str())]);
}

pub(crate) fn mount(path: &Path, size: &str) {
    fs::create_dir_all(path).expect("created");
    let options = std::ffi::CString::new(format!("size={size},mode=700")).expect("a string");
    let flags = rustix::mount::MountFlags::empty();
    rustix::mount::mount("tmpfs", path, "tmpfs", flags, options.as_c_str()).expect("mounted");
}

pub(crate) fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("changed");
}

pub(crate) fn names(path: &Path) -> Vec<String> {
    let name = |it: fs::DirEntry| it.file_name().to_string_lossy().into_owned();
    let mut names: Vec<_> = fs::read_dir(path).expect("listed").flatten().map(name).collect();
    names.sort();
    names
}

impl Rig {
    pub(crate) fn new(base: &Path) -> Self {
        let base = base.canonicalize().expect("a path");
        let (top, kept) = (base.join("top"), base.join("kept"));
        fs::create_dir_all(&top).expect("created");
        Self { store: Store::open(Real::current(), &kept).expect("a store"), top, kept }
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin { top: self.top.clone(), job: Some(7), label: "test".into() }
    }

    pub(crate) fn begin(&self, options: Options) -> Transaction {
        Transaction::begin(&self.store, self.origin(), options).expect("begun")
    }

    pub(crate) fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.top.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, content).expect("written");
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.top.join(path)).expect(path)
    }

    pub(crate) fn find(&self, path: impl AsRef<Path>) -> Option<Stat> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = rustix::fs::open(self.top.join(path), flags, Mode::empty()).ok()?;
        Real::current().stat(&handle.into()).ok()
    }

    pub(crate) fn stat(&self, path: &str) -> Stat {
        self.find(path).expect(path)
    }

    /// A change that expects the present state.
    pub(crate) fn change(&self, path: impl AsRef<Path>, new: New) -> Change {
        let attributes = Attributes::with_mode(if new == New::Directory { 0o755 } else { 0o644 });
        Change { path: path.as_ref().into(), expected: self.find(path).into(), new, attributes }
    }

    pub(crate) fn file(&self, transaction: &mut Transaction, path: &str, text: &str) -> Change {
        let staged = transaction.create(path.as_ref()).expect("staged");
        transaction.write(staged, 0, text.as_bytes()).expect("written");
        self.change(path, New::File(staged))
    }

    /// Replaces a file, and returns the ID of its previous version.
    pub(crate) fn replace(&self, path: &str, text: &str) -> String {
        let mut transaction = self.begin(Options::all_or_nothing());
        let change = self.file(&mut transaction, path, text);
        transaction.commit(vec![change]).expect("committed").kept.expect("kept")
    }

    pub(crate) fn previous(&self, id: &str, path: &str) -> String {
        fs::read_to_string(self.kept.join(id).join("files").join(path)).expect(path)
    }
}
