//! The peers of release 0.2.0, and the workspaces that it has left.

use std::fs;
use std::io;
use std::path::Path;

use super::faults::{encode, file, from_server};
use super::rig::{connect, sh, write, Rig};
use crate::content;
use crate::entry::{self, Entry, Kind, Stamp};
use crate::error::Result;
use crate::tree::Tree;
use crate::{index, origin, pull, scan, times, Link, Workspace};

/// Writes a held workspace with these entries as that release did, without this crate's `Index`.
fn leave_workspace(rig: &Rig, script: &str) -> std::path::PathBuf {
    let key = origin::key(&rig.local);
    let dir = rig.top.path().join(format!("server/{key:016x}-0"));
    write(&dir, "lock", "\n");
    write(&dir, "jobs/7", "");
    let path = dir.join("files/project");
    sh(
        &dir,
        &format!("mkdir files; cp -a {} files; cd files/project; {script}", rig.local.display()),
    );
    let (client, entries) = (Tree::open(&rig.local).expect("open"), scan::workspace(&path));
    let entries = entries.expect("scan");
    let index = encode(|link| {
        link.put(1)?;
        link.put(key)?;
        link.put_bytes(b"project")?;
        link.put(times::now() as u64)?;
        link.put(times::now() as u64)?;
        link.put_bytes(&index::boot_id()?)?;
        link.put(entries.len() as u64)?;
        entries.iter().try_for_each(|entry| {
            link.put_bytes(&entry.path)?;
            link.put(client.stamp(&entry.path).0)?;
            link.put(entry.stamp.0)
        })
    });
    write(&dir, "index", index);
    path
}

#[test]
fn its_workspace_is_fetched_and_used_again() {
    let rig = Rig::new(&["changed", "removed", "same"]);
    let path = leave_workspace(&rig, "mkdir .git; touch .git/HEAD");
    sh(&path, "echo job >changed; rm removed; echo 42 >result");
    let report = rig.pull(rig.held().expect("held"));
    assert!(report.is_complete() && !rig.local.join("removed").exists(), "{report:?}");
    assert_eq!(["changed", "result"].map(|name| rig.read(name)), ["job\n", "42\n"]);
    let (pushed, _) = rig.run(|dir| assert!(dir == path && dir.join(".git/HEAD").exists()));
    assert_eq!(pushed.files, 0);
}

#[test]
fn stamps_are_computed_as_it_does() {
    use std::os::unix::fs::MetadataExt;
    use xxhash_rust::xxh3::xxh3_64;
    let meta = fs::metadata(Rig::new(&["a"]).local.join("a")).expect("stat");
    let times = [meta.mtime(), meta.mtime_nsec(), meta.ctime(), meta.ctime_nsec()];
    let times = xxh3_64(times.map(i64::to_le_bytes).as_flattened());
    let fields = [meta.mode().into(), meta.ino(), meta.len(), times];
    assert_eq!(Stamp::of(&meta).0, xxh3_64(fields.map(u64::to_le_bytes).as_flattened()));
}

/// Pulls like its client when that takes no change.
fn take_nothing(workspace: Workspace) {
    let client = |mut link: Link<'_>| -> Result<u64> {
        link.check_version()?;
        let _key_and_reboot = (link.get()?, link.get()?);
        let changes = entry::get_listing(&mut link)?;
        content::put_wants(&mut link, &[])?;
        changes.iter().try_for_each(|_| link.put(0))?;
        link.get()
    };
    let (pulled, sent) = connect(client, |link| workspace.send(link, 0, || true));
    assert!(matches!((&pulled, &sent), (Ok(0), Ok(()))), "{pulled:?} {sent:?}");
}

#[test]
fn what_its_client_does_not_take_is_not_lost() {
    for (name, is_held) in [("ignored.gz", false), (".git/refs/stash", true)] {
        let rig = Rig::new(&[".git/HEAD"]);
        let (_, workspace) = rig.push();
        let path = workspace.path();
        workspace.hold("7").expect("hold");
        write(&path, name, "only copy");
        take_nothing(workspace);
        assert_eq!(rig.held().is_some(), is_held);
        rig.push();
        assert!(path.join(name).exists(), "{name}");
    }
}

#[test]
fn its_server_gets_no_confirmation_if_a_result_is_withheld() {
    let sent = |dir: &Path, stream: Vec<u8>, state: &Path| {
        let mut output = Vec::new();
        let report = pull(dir, state, Link::new(&mut &stream[..], &mut output)).expect("pull");
        let mut input = &output[..];
        let mut sink = io::sink();
        let mut link = Link::new(&mut input, &mut sink);
        (report, std::iter::from_fn(|| link.get().ok()).collect::<Vec<_>>())
    };
    let rig = Rig::new(&["a"]);
    write(&rig.local, ".holonignore", "*.gz");
    let (report, numbers) = sent(&rig.local, from_server(&rig, &[file("a.gz")]), &rig.state());
    // It wants no file, and has no stamp for the one change.
    assert_eq!((report.is_held, numbers), (false, vec![0, 0]));

    let stamp = Tree::open(&rig.local).expect("open").stamp(b"a");
    for result in ["a.gz", "b.gz/any"] {
        let changes = [Entry { kind: Kind::Removed, stamp, ..file("a") }, file(result)];
        let (report, numbers) = sent(&rig.local, from_server(&rig, &changes), &rig.state());
        assert_eq!((report.is_held, numbers, rig.read("a")), (true, vec![0], "a".into()));
    }
}
