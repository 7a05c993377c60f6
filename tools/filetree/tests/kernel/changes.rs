//! What a transaction does to a directory.

use crate::rig::{as_user, chmod, mount, names, with_mounts, Rig};
use holon_filetree::names::as_path;
use holon_filetree::{Attributes, Change, Error, Fs, Kind, New, Options, Outcome, Problem, Real};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

fn commit(rig: &Rig, changes: Vec<Change>) -> Outcome {
    rig.begin(Options::all_or_nothing()).commit(changes).expect("committed")
}

fn paths(all: &[&str]) -> Vec<PathBuf> {
    all.iter().map(PathBuf::from).collect()
}

#[test]
fn every_type_replaces_every_other() {
    as_user(|rig| {
        ["file", "to-directory", "to-link/inner", "gone/deep/file"]
            .into_iter()
            .for_each(|it| rig.write(it, it));
        let mut transaction = rig.begin(Options::all_or_nothing());
        let mut changes = vec![
            rig.file(&mut transaction, "file", "new"),
            rig.file(&mut transaction, "to-directory/inner", "inside"),
            rig.change("to-directory", New::Directory),
            rig.change("to-link", New::Symlink("file".into())),
            rig.change(as_path(b"pipe\xff"), New::Special(0o010_000, 0)),
            rig.change("also-pipe", New::LinkTo(as_path(b"pipe\xff").into())),
            rig.change("socket", New::Special(0o140_000, 0)),
        ];
        let removed = ["to-link/inner", "gone", "gone/deep", "gone/deep/file"];
        changes.extend(removed.map(|it| rig.change(it, New::Removed)));
        changes.push(rig.change("twin", changes[0].new.clone()));
        assert_eq!(rig.read("file"), "file");
        let outcome = transaction.commit(changes).expect("committed");
        assert!(outcome.is_complete() && outcome.leftover.is_none(), "{outcome:?}");
        assert_eq!(outcome.replaced, paths(&["file", "to-directory"]));
        assert_eq!(outcome.removed, paths(&["gone/deep/file", "to-link/inner"]));
        assert_eq!([rig.read("to-link"), rig.read("to-directory/inner")], ["new", "inside"]);
        assert_eq!(rig.stat("twin").identity, rig.stat("file").identity);
        assert_eq!(rig.find(as_path(b"pipe\xff")), Some(rig.stat("also-pipe")));
        assert_eq!(rig.stat("socket").kind, Kind::Special(0o140_000, 0));
        assert_eq!(names(&rig.top).len(), 7, "{:?}", names(&rig.top));
        for path in outcome.replaced.iter().chain(&outcome.removed).filter_map(|it| it.to_str()) {
            assert_eq!(rig.previous(outcome.kept.as_ref().expect("kept"), path), path);
        }
    });
}

#[test]
fn attributes_and_holes_arrive() {
    as_user(|rig| {
        let mut transaction = rig.begin(Options::all_or_nothing());
        let staged = transaction.create("sparse".as_ref()).expect("staged");
        transaction.write(staged, 0, &vec![0; 1 << 20]).expect("written");
        transaction.write(staged, 1 << 30, b"end").expect("written");
        let extended = vec![("user.note".into(), b"\0\xff".to_vec())];
        let (modified, mut file) =
            (Some((1_000_000, 123)), rig.change("sparse", New::File(staged)));
        let plain = Attributes { modified, ..Attributes::with_mode(0o400) };
        file.attributes = Attributes { extended: Some(extended.clone()), ..plain.clone() };
        let link =
            Change { attributes: plain, ..rig.change("link", New::Symlink("sparse".into())) };
        assert!(transaction.commit(vec![file, link]).expect("committed").is_complete());
        let stat = rig.stat("sparse");
        assert_eq!((stat.len, stat.mode, Some(stat.modified)), ((1 << 30) + 3, 0o400, modified));
        assert_eq!(Some(rig.stat("link").modified), modified);
        assert!(stat.space < 1 << 20);
        let file = File::open(rig.top.join("sparse")).expect("opened");
        assert_eq!(Real::current().extended(&file).expect("read"), extended);
    });
}

#[test]
fn renames_keep_their_inodes_and_nothing_else() {
    as_user(|rig| {
        let moves = [("a", "b"), ("b", "a"), ("old/c", "new/c")];
        moves.iter().for_each(|(from, _)| rig.write(from, from));
        let stats = moves.map(|(from, _)| rig.stat(from));
        let rename =
            |(from, to): (&str, &str)| rig.change(to, New::Existing(from.into(), rig.stat(from)));
        let mut changes = Vec::from(moves.map(rename));
        changes.extend(["old", "old/c"].map(|it| rig.change(it, New::Removed)));
        changes.push(rig.change("new", New::Directory));
        assert_eq!(commit(rig, changes), Outcome { is_applied: true, ..Outcome::default() });
        assert_eq!(moves.map(|(_, to)| rig.stat(to).identity), stats.map(|it| it.identity));
        assert_eq!((names(&rig.top).len(), names(&rig.kept).len()), (3, 0));
    });
}

#[test]
fn an_edit_reaches_other_links_and_a_replacement_does_not() {
    as_user(|rig| {
        let outside = |name: &str| rig.top.with_file_name(name);
        for name in ["edited", "replaced"] {
            rig.write(name, "0123456789");
            fs::hard_link(rig.top.join(name), outside(name)).expect("linked");
        }
        chmod(&outside("edited"), 0o444);
        let (mut transaction, old) = (rig.begin(Options::all_or_nothing()), rig.stat("edited"));
        let edit = transaction.edit("edited".as_ref(), &old).expect("staged");
        transaction.write(edit, 1, b"ab").expect("written");
        transaction.sync().expect("synced");
        transaction.set_len(edit, 6).and_then(|()| transaction.zero(edit, 4, 1)).expect("changed");
        transaction.write(edit, 7, b"z").expect("written");
        let mut bytes = [9; 12];
        assert_eq!(transaction.read(edit, 0, &mut bytes).expect("read"), 8);
        assert_eq!(&bytes[..8], b"0ab3\x005\0z");
        let path = Path::new("replaced");
        let new = transaction.create_from(path, path, &rig.stat("replaced")).expect("staged");
        transaction.write(new, 0, b"x").expect("written");
        let changes = [("edited", New::File(edit)), ("replaced", New::File(new))];
        let changes = changes.map(|(path, new)| rig.change(path, new));
        let outcome = transaction.commit(changes.into()).expect("committed");
        assert!(outcome.is_complete(), "{outcome:?}");
        assert_eq!(fs::read(outside("edited")).expect("read"), bytes[..8]);
        assert_eq!(rig.stat("edited").identity, old.identity);
        assert_eq!(rig.read("replaced"), "x123456789");
        assert_eq!(fs::read(outside("replaced")).expect("read"), b"0123456789");
        assert_eq!(rig.previous(&outcome.kept.expect("kept"), "edited"), "0123456789");
    });
}

#[test]
fn a_file_that_is_edited_and_renamed_is_replaced() {
    as_user(|rig| {
        rig.write("from", "0123456789");
        let mut transaction = rig.begin(Options::all_or_nothing());
        let edit = transaction.edit("from".as_ref(), &rig.stat("from")).expect("staged");
        transaction.write(edit, 4, b"ab").expect("written");
        transaction.write(edit, 10, b"z").expect("written");
        let changes = vec![rig.change("from", New::Removed), rig.change("to", New::File(edit))];
        let outcome = transaction.commit(changes).expect("committed");
        assert_eq!((rig.read("to"), names(&rig.top).len()), ("0123ab6789z".into(), 1));
        assert_eq!(rig.previous(&outcome.kept.expect("kept"), "from"), "0123456789");
    });
}

#[test]
fn an_append_to_a_large_file_copies_nothing() {
    as_user(|rig| {
        rig.write("log", "first\n");
        let options = Options { append_min: 4, ..Options::all_or_nothing() };
        let (mut transaction, old) = (rig.begin(options), rig.stat("log"));
        let edit = transaction.edit("log".as_ref(), &old).expect("staged");
        transaction.write(edit, 0, b"first\nsecond\n").expect("written");
        let outcome = transaction.commit(vec![rig.change("log", New::File(edit))]);
        assert_eq!(outcome.expect("committed"), Outcome { is_applied: true, ..Outcome::default() });
        assert_eq!(
            (rig.read("log"), rig.stat("log").identity),
            ("first\nsecond\n".into(), old.identity)
        );
    });
}

#[test]
fn read_only_directories_are_changed_and_stay_so() {
    as_user(|rig| {
        rig.write("locked/file", "old");
        [&rig.top.join("locked"), &rig.top].into_iter().for_each(|it| chmod(it, 0o555));
        let mut transaction = rig.begin(Options::all_or_nothing());
        let mut changes = vec![
            rig.file(&mut transaction, "closed/file", "hidden"),
            rig.change("closed", New::Directory),
        ];
        changes.iter_mut().for_each(|it| it.attributes.mode = 0);
        changes.push(rig.file(&mut transaction, "locked/file", "new"));
        assert_eq!(rig.stat("").mode, 0o555);
        let outcome = transaction.commit(changes).expect("committed");
        assert!(outcome.is_complete() && outcome.leftover.is_none(), "{outcome:?}");
        assert_eq!(["", "locked", "closed"].map(|it| rig.stat(it).mode), [0o555, 0o555, 0]);
        ["", "locked", "closed"].into_iter().for_each(|it| chmod(&rig.top.join(it), 0o700));
        assert_eq!((rig.stat("closed/file").mode, rig.read("locked/file")), (0, "new".into()));
        assert_eq!(names(&rig.top), ["closed", "locked"]);
    });
}

#[test]
fn a_new_directory_inherits_the_set_group_id_flag() {
    as_user(|rig| {
        rig.write("shared/file", "");
        chmod(&rig.top.join("shared"), 0o2775);
        assert!(commit(rig, vec![rig.change("shared/new", New::Directory)]).is_complete());
        assert_eq!(rig.stat("shared/new").mode, 0o2755);
    });
}

#[test]
fn a_conflict_stops_all_changes_or_is_set_aside() {
    for options in [Options::all_or_nothing(), Options::per_entry()] {
        as_user(|rig| {
            ["free", "edited", "moved/file"].into_iter().for_each(|it| rig.write(it, "old"));
            let mut transaction = rig.begin(options);
            let changes =
                ["free", "edited", "moved/file"].map(|it| rig.file(&mut transaction, it, "job"));
            rig.write("edited", "the user's");
            fs::rename(rig.top.join("moved"), rig.top.join("elsewhere")).expect("renamed");
            let outcome = transaction.commit(changes.into()).expect("committed");
            assert_eq!(
                outcome.problems,
                ["edited", "moved/file"].map(|it| (it.into(), Problem::Conflict))
            );
            assert_eq!((rig.read("edited"), rig.find("moved")), ("the user's".into(), None));
            if options.is_all_or_nothing {
                assert_eq!(names(&rig.top), ["edited", "elsewhere", "free"]);
                assert_eq!((rig.read("free"), outcome.is_applied), ("old".into(), false));
            } else {
                assert_eq!(outcome.aside, Some(".holon-conflicts/1".into()));
                let copies = ["free", ".holon-conflicts/1/edited", ".holon-conflicts/1/moved/file"];
                assert_eq!(copies.map(|it| rig.read(it)), ["job"; 3]);
            }
        });
    }
}

#[test]
fn a_directory_with_other_entries_stays_and_blocks_its_successor() {
    as_user(|rig| {
        ["removed/mine", "replaced/mine"].into_iter().for_each(|it| rig.write(it, "mine"));
        let mut transaction = rig.begin(Options::per_entry());
        let changes = vec![
            rig.change("removed", New::Removed),
            rig.file(&mut transaction, "replaced", "job"),
        ];
        let problems = transaction.commit(changes).expect("committed").problems;
        assert_eq!(
            problems,
            [("removed".into(), Problem::NotEmpty), ("replaced".into(), Problem::Conflict)]
        );
        assert_eq!(
            [rig.read("replaced/mine"), rig.read(".holon-conflicts/1/replaced")],
            ["mine", "job"]
        );
    });
}

#[test]
fn of_two_transactions_at_once_the_second_has_a_conflict() {
    as_user(|rig| {
        rig.write("file", "old");
        let [first, second] = ["first", "second"].map(|text| {
            let mut transaction = rig.begin(Options::all_or_nothing());
            (vec![rig.file(&mut transaction, "file", text)], transaction)
        });
        assert!(rig.store.recover(None).expect("recovered").is_empty());
        assert!(first.1.commit(first.0).expect("committed").is_complete());
        assert!(!second.1.commit(second.0).expect("committed").is_applied);
        assert_eq!((rig.read("file"), names(&rig.top).len()), ("first".into(), 1));
    });
}

#[test]
fn a_withheld_result_makes_the_outcome_incomplete() {
    as_user(|rig| {
        rig.write("results.csv", "data");
        let mut transaction = rig.begin(Options::per_entry());
        transaction.withhold("results.csv.gz".into());
        let outcome =
            transaction.commit(vec![rig.change("results.csv", New::Removed)]).expect("done");
        assert!(outcome.is_applied && !outcome.is_complete());
        assert_eq!(rig.previous(&outcome.kept.expect("kept"), "results.csv"), "data");
    });
}

#[test]
fn no_path_leads_out_of_the_top() {
    as_user(|rig| {
        for path in ["../out", "/out", "a/../../out", ".holon-update-1/m1"] {
            let result =
                rig.begin(Options::per_entry()).commit(vec![rig.change(path, New::Directory)]);
            assert!(matches!(result, Err(Error::Invalid(_))), "{path}");
        }
        std::os::unix::fs::symlink("..", rig.top.join("up")).expect("linked");
        let outcome = commit(rig, vec![rig.change("up/out", New::Directory)]);
        assert_eq!(outcome.problems, [("up/out".into(), Problem::Conflict)]);
        assert_eq!(rig.find("../out"), None);
    });
}

#[test]
fn thousands_of_entries_need_few_descriptors() {
    as_user(|rig| {
        let mut transaction = rig.begin(Options::all_or_nothing());
        let mut changes: Vec<_> =
            (0..50).map(|it| rig.change(it.to_string(), New::Directory)).collect();
        changes.extend(
            (0..2000).map(|it| rig.file(&mut transaction, &format!("{}/{it}", it % 50), "x")),
        );
        let applied = transaction.apply(changes).expect("applied");
        assert!(names("/proc/self/fd".as_ref()).len() < 500);
        assert!(applied.finish().is_complete());
        assert_eq!(names(&rig.top.join("49")).len(), 40);
    });
}

#[test]
fn a_full_mount_inside_the_tree_loses_nothing() {
    with_mounts(|rig| {
        mount(&rig.top.join("small"), "64k");
        ["small/model", "outer"].into_iter().for_each(|it| rig.write(it, "old"));
        let mut transaction = rig.begin(Options::all_or_nothing());
        let staged = transaction.create("small/model".as_ref()).expect("staged");
        assert!(transaction.write(staged, 0, &[1; 100_000]).is_err());
        let result = transaction.commit(vec![rig.change("small/model", New::File(staged))]);
        assert!(matches!(result, Err(Error::Poisoned)));
        assert_eq!(
            (rig.read("small/model"), names(&rig.top.join("small")).len()),
            ("old".into(), 1)
        );
        let mut transaction = rig.begin(Options::all_or_nothing());
        let changes = vec![
            rig.file(&mut transaction, "small/model", "new"),
            rig.change("small/moved", New::Existing("outer".into(), rig.stat("outer"))),
            rig.change("outer", New::Removed),
        ];
        let outcome = transaction.commit(changes).expect("committed");
        assert!(outcome.is_complete() && outcome.leftover.is_none(), "{outcome:?}");
        assert_eq!([rig.read("small/model"), rig.read("small/moved")], ["new", "old"]);
        assert_eq!(rig.previous(&outcome.kept.expect("kept"), "small/model"), "old");
    });
}

#[test]
fn entries_in_the_lower_layer_of_an_overlay_are_no_conflicts() {
    with_mounts(|rig| {
        let layers = rig.top.with_file_name("layers");
        mount(&layers, "1m");
        for name in ["lower/gone", "upper", "work"] {
            fs::create_dir_all(layers.join(name)).expect("created");
        }
        for name in ["lower/file", "lower/gone/file"] {
            fs::write(layers.join(name), "old").expect("written");
        }
        // Their copies get later birth times.
        std::thread::sleep(std::time::Duration::from_millis(20));
        let at = layers.display();
        let options =
            format!("lowerdir={at}/lower,upperdir={at}/upper,workdir={at}/work,userxattr");
        let options = std::ffi::CString::new(options).expect("a string");
        let flags = rustix::mount::MountFlags::empty();
        if rustix::mount::mount("overlay", &rig.top, "overlay", flags, options.as_c_str()).is_err()
        {
            return holon_simkit::privileges::skip("it needs overlayfs");
        }
        let mut transaction = rig.begin(Options::all_or_nothing());
        let changes = vec![
            rig.file(&mut transaction, "file", "new"),
            rig.change("gone", New::Removed),
            rig.change("gone/file", New::Removed),
        ];
        let outcome = transaction.commit(changes).expect("committed");
        assert!(outcome.is_complete() && outcome.leftover.is_none(), "{outcome:?}");
        assert_eq!(names(&rig.top), ["file"]);
        assert_eq!(rig.read("file"), "new");
        assert_eq!(rig.previous(&outcome.kept.expect("kept"), "file"), "old");
    });
}
