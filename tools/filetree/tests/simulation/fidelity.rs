//! Checks the simulation itself: its calls against the kernel's, and its crashes against the model.

use crate::disk::{Disk, Features, ROOT};
use crate::machine::{Fault, Process};
use holon_filetree::fs::{Access, Rename};
use holon_filetree::{Fs, Kind, Real, Stat};
use holon_simkit::Rng;
use rustix::process::{geteuid, Uid};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const NOBODY: u32 = 65534;

/// What does not depend on the type of the file system or on the time.
fn portable(stat: Stat) -> String {
    let len = if stat.is_directory() { 0 } else { stat.len };
    format!("{:?} {:o} {len}", stat.kind, stat.mode)
}

fn sorted<T: Ord + std::fmt::Debug>(mut all: Vec<T>) -> String {
    all.sort();
    format!("{all:?}")
}

fn call_on_names<F: Fs>(fs: &F, handles: &mut Vec<F::Handle>, rng: &mut Rng) -> Result<String> {
    let is_directory = |it: &&F::Handle| fs.stat(it).is_ok_and(|it| it.is_directory());
    let directories: Vec<_> = handles.iter().filter(is_directory).collect();
    let [at, to] = [(); 2].map(|()| (rng.pick(&directories), OsStr::new(rng.pick(&["a", "b"]))));
    match rng.below(14) {
        0..=3 => {
            let access = rng.pick(&[Access::Path, Access::Read, Access::Write, Access::Create]);
            let handle = fs.open(at, access)?;
            handles.push(handle);
        }
        4 | 5 => fs.make_directory(at)?,
        6 => fs.make_symlink(at, Path::new("target"))?,
        7 => fs.link(at, to)?,
        8..=10 => {
            fs.rename(at, to, rng.pick(&[Rename::Replace, Rename::NoReplace, Rename::Exchange]))?;
        }
        11 => fs.unlink(at)?,
        12 => fs.remove_directory(at)?,
        _ => return fs.read_link(at).map(|it| it.display().to_string()),
    }
    Ok(String::new())
}

fn call_on_inode<F: Fs>(fs: &F, handle: &F::Handle, rng: &mut Rng) -> Result<String> {
    let (offset, len, kind) = (rng.below(12), rng.between(1, 9), fs.stat(handle)?.kind);
    let mut bytes = vec![rng.byte(); len as usize];
    match rng.below(11) {
        0 => fs.write(handle, offset, &bytes)?,
        1 => fs.append(handle, &bytes)?,
        2 => fs.set_len(handle, offset)?,
        3 => fs.punch(handle, offset, len)?,
        4 | 5 => {
            return fs.read(handle, offset, &mut bytes).map(|it| format!("{:?}", &bytes[..it]))
        }
        6 if kind != Kind::Symlink => {
            fs.set_mode(handle, rng.pick(&[0o700, 0o700, 0o700, 0o500, 0o300, 0o600]))?;
        }
        7 => return fs.list(handle).map(sorted),
        8 => return fs.try_lock(handle).map(|it| it.to_string()),
        9 => fs.set_extended(handle, "user.a".as_ref(), rng.coin().then_some(&bytes))?,
        _ => return fs.extended(handle).map(sorted),
    }
    fs.stat(handle).map(portable)
}

/// Makes random calls below `top`, and returns their results.
fn transcript<F: Fs>(fs: &F, top: F::Handle, seed: u64) -> Vec<String> {
    let (mut rng, mut handles) = (Rng::new(seed), vec![top]);
    let mut results = Vec::new();
    for _ in 0..150 {
        let result = match rng.index(2 * handles.len()) {
            0 => call_on_names(fs, &mut handles, &mut rng),
            at if at < handles.len() => call_on_inode(fs, &handles[at], &mut rng),
            _ => call_on_names(fs, &mut handles, &mut rng),
        };
        results.push(result.unwrap_or_else(|error| error.to_string()));
        if handles.len() > 8 {
            handles.remove(1 + rng.index(8));
        }
    }
    // Lets an ordinary user delete the tree.
    for it in handles.iter().filter(|it| fs.stat(it).is_ok_and(|it| it.is_directory())) {
        fs.set_mode(it, 0o700).expect("chmod");
    }
    results
}

#[test]
fn calls_give_the_results_of_the_kernel() {
    let scratch = tempfile::tempdir().expect("a directory");
    std::fs::set_permissions(&scratch, PermissionsExt::from_mode(0o777)).expect("chmod");
    let top = File::open(&scratch).expect("the directory");
    let compare = move || {
        // Root would never be refused. This changes only the calling thread.
        if geteuid().is_root() {
            rustix::thread::set_thread_uid(Uid::from_raw(NOBODY)).expect("setuid");
        }
        let real = Real::current();
        for seed in 0..200 {
            let name = seed.to_string();
            real.make_directory((&top, name.as_ref())).expect("mkdir");
            let directory = real.open((&top, name.as_ref()), Access::Path).expect("open");
            let wanted = transcript(&real, directory, seed);
            let fs = Process::boot(Disk::new(Features::EXT4, NOBODY), NOBODY, seed, None);
            let got = transcript(&fs, fs.root().expect("the root"), seed);
            for (call, (got, wanted)) in got.iter().zip(&wanted).enumerate() {
                assert_eq!(got, wanted, "seed {seed}, call {call}");
            }
        }
    };
    std::thread::spawn(compare).join().expect("equal results");
}

/// Returns each content that `name` can have after `work` and a power cut.
fn survivors(name: &str, work: impl Fn(&Process) -> Result<()>) -> BTreeSet<Option<Vec<u8>>> {
    let survivor = |seed| {
        let fs = Process::boot(Disk::new(Features::EXT4, 0), 0, seed, None);
        work(&fs).expect("the calls");
        fs.cut_power();
        let disk = fs.disk();
        disk.lookup(ROOT, name.as_ref()).map(|id| disk.inodes[id].cached.bytes.clone())
    };
    (0..300).map(survivor).collect()
}

#[test]
fn a_power_cut_spares_only_what_was_synced() {
    let after = |syncs_file: bool, syncs_name: bool| {
        survivors("new", |fs| {
            let root = fs.open((&fs.root()?, ".".as_ref()), Access::Read)?;
            let file = fs.open((&root, "part".as_ref()), Access::Create)?;
            fs.write(&file, 0, b"12345678")?;
            syncs_file.then(|| fs.sync(&file)).transpose()?;
            fs.rename((&root, "part".as_ref()), (&root, "new".as_ref()), Rename::Replace)?;
            syncs_name.then(|| fs.sync(&root)).transpose().map(drop)
        })
    };
    let whole = Some(b"12345678".to_vec());
    assert_eq!(after(true, true), [whole.clone()].into());
    assert_eq!(after(true, false), [None, whole].into());
    let torn = after(false, true);
    for content in [&b""[..], b"\0\0\0\0\0\0\0\0", b"1234\0\0\0\0", b"12345678"] {
        assert!(torn.contains(&Some(content.into())), "{content:?}");
    }
    assert!(!torn.contains(&None));
}

#[test]
fn a_failed_sync_leaves_pages_that_no_later_sync_writes() {
    let contents = survivors("file", |fs| {
        let file = fs.open((&fs.root()?, "file".as_ref()), Access::Create)?;
        fs.write(&file, 0, b"1234")?;
        let faults = [(Fault::WriteError, 0)];
        assert!(fs.with_faults(&faults, Box::new(|_| ()), || fs.sync(&file)).0.is_err());
        fs.sync(&file)?;
        let mut bytes = [0; 4];
        fs.read(&file, 0, &mut bytes)?;
        assert_eq!(&bytes, b"1234");
        assert!(fs.sync_volume(&file).is_err());
        fs.sync_volume(&file)
    });
    assert_eq!(contents, [Some(vec![0; 4]), Some(b"1234".into())].into());
}
