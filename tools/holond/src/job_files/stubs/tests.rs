use super::identities::{covering, shown};
use super::listing::{self, Directory, Entry};
use super::{create, search};
use crate::init::portable::{below, WRITABLE_ROOT};
use crate::job_files::copy::stub;
use anyhow::Result;
use holon_uapi::continuity::{TRAP_ABOVE_STUB, TRAP_STUB, TRAP_UNLISTED, TRAP_WRITABLE};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

fn listed(path: &str, entries: &[(&str, Entry)]) -> Directory {
    let entries = Some(entries.iter().map(|(name, it)| ((*name).into(), it.clone())).collect());
    Directory { path: path.into(), mode: 0o755, uid: 0, gid: 0, is_writable: false, entries }
}

fn assert_traps(work: impl FnOnce(create::Trap<'_>) -> Result<()>, expected: &[(&str, u32)]) {
    let all = RefCell::new(Vec::new());
    work(&|_, kind, path| {
        all.borrow_mut().push((path.display().to_string(), kind));
        Ok(())
    })
    .expect("it succeeds");
    let all = all.into_inner();
    assert_eq!(all.iter().map(|it| (it.0.as_str(), it.1)).collect::<Vec<_>>(), expected);
}

#[test]
fn open_files_keep_their_numbers_and_no_two_files_share_one() {
    let ids: Vec<_> = (1..=3).flat_map(|device| [[device, 1], [device, 2]]).collect();
    for case in 0..6_usize.pow(6) {
        let id = |digit| ids[case / 6_usize.pow(digit) % 6];
        let pairs = [(id(0), id(1)), (id(2), id(3)), (id(4), id(5))];
        let aliases = covering(&pairs);
        let seen: BTreeSet<_> = ids.iter().map(|id| shown(&aliases, *id)).collect();
        assert!(seen.iter().eq(&ids), "{pairs:?}");
        let (real, old): (BTreeSet<_>, BTreeSet<_>) = pairs.into_iter().unzip();
        if real.len() == 3 && old.len() == 3 {
            assert!(pairs.iter().all(|(real, old)| shown(&aliases, *real) == *old), "{pairs:?}");
        }
    }
}

#[test]
fn other_files_follow_to_the_old_device_and_originals_need_no_alias() {
    assert_eq!(shown(&covering(&[([8, 5], [9, 6])]), [8, 7]), [9, 7]);
    assert!(covering(&[([8, 5], [8, 5])]).is_empty());
}

#[test]
fn a_listing_stays_out_of_other_directories() {
    assert!(listing::check(&[listed("/", &[("srv", Entry::Directory)])]).is_ok());
    for path in ["home", "/home/../etc", "/.holon", "//usr/lib", "/dev/pts", "/tmp/x"] {
        assert!(listing::check(&[listed(path, &[])]).is_err(), "{path}");
    }
    for name in ["", "..", "a/b", "/etc", "a\0"] {
        assert!(listing::check(&[listed("/", &[(name, Entry::Other)])]).is_err(), "{name}");
    }
    assert!(listing::check(&[listed("/srv", &[]), listed("/srv/", &[])]).is_err());
}

#[test]
fn a_checkpoint_cannot_redirect_the_directories_of_root() {
    let mut all = [listed("/", &["root", "data"].map(|name| (name, Entry::Link("tmp".into()))))];
    listing::confine(&mut all);
    assert!(matches!(all[0].entries.as_deref(), Some([(_, Entry::Other), (_, Entry::Link(_))])));
}

#[test]
fn only_missing_entries_become_stubs() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let root = tempfile::tempdir()?;
    let top = below(root.path(), WRITABLE_ROOT);
    fs::create_dir_all(top.join("home/anna/sim"))?;
    let link = || Entry::Link("sim".into());
    let home = [("sim", Entry::Directory), ("notes", Entry::Other), ("latest", link())];
    let all = [
        listed("/", &[("home", Entry::Directory), ("lib32", link())]),
        Directory { entries: None, ..listed("/home", &[]) },
        Directory { is_writable: true, ..listed("/home/anna", &home) },
    ];
    assert_traps(
        |trap| create::create(&File::open(root.path())?, &all, trap),
        &[("/home", TRAP_UNLISTED), ("/home/anna/notes", TRAP_STUB), ("/home/anna", TRAP_WRITABLE)],
    );
    assert!(top.join("home/anna/latest").is_dir() && !top.join("lib32").is_symlink());
    Ok(())
}

#[test]
fn the_stubs_of_a_copy_and_their_directories_are_trapped() -> Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let copy = tempfile::tempdir()?;
    fs::create_dir_all(copy.path().join("a/whole"))?;
    stub::create(&File::open(copy.path().join("a"))?, "left".as_ref(), true)?;
    (0..2).try_for_each(|_| create::create_mount_point(copy.path(), Path::new("a/env"), true))?;
    assert_traps(
        |trap| create::trap_in_copy(copy.path(), Path::new("/w"), &[Path::new("/w/a/env")], trap),
        &[("/w/a/left", TRAP_STUB), ("/w/a", TRAP_ABOVE_STUB)],
    );
    Ok(())
}

#[test]
fn search_paths_come_from_the_environment() {
    let found = search::named_in(b"MANPATH=/m\0PATH=/a:.::/b\0OLDPWD=/c\0");
    assert_eq!(found, ["/a", "/b", "/c"].map(Path::new));
}
