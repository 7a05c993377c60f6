//! Saves and restores real files, with a simulated reboot in between.

use super::*;

/// A store for `nobody`, after a save of some files.
fn saved() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().expect("a directory");
    let account = crate::host::users::account("nobody").expect("a user");
    let tops = vec![dir.path().join("tmp")];
    let store = Store { dir: dir.path().join("store"), account, tops, boot: "0".into() };
    fs::create_dir(&store.tops[0]).expect("created");
    sh(
        &store,
        "chmod 755 ..; mkdir work; echo a >work/a; ln work/a ./-b; ln -s x link; mkfifo fifo
         chmod 500 work; chown -hR nobody: ./*; echo c >of-root",
    );
    store.check(false).and_then(|()| store.save()).expect("saved");
    (dir, store)
}

fn sh(store: &Store, line: &str) -> String {
    let output = Command::new("sh").args(["-ec", line]).current_dir(&store.tops[0]).output();
    let output = output.expect("a shell");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn reboot(store: &mut Store) {
    sh(store, "mv ./* $(mktemp -d -p ..)");
    store.boot.push('+');
}

#[test]
fn a_users_files_survive_reboots() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved();
    let list = "find . -mindepth 1 -printf '%p %n %y %m %U %G %T@ %l\\n' | sort; cat ./-b";
    let file = store.tops[0].join("work/a");
    let (before, first) = (sh(&store, &format!("rm of-root; {list}")), Identity::at(&file));
    for is_saved_again in [false, true, false] {
        reboot(&mut store);
        let originals = store.restore().expect("restored");
        assert_eq!(sh(&store, list), before);
        let (now, first) = Identity::at(&file).zip(first).expect("there");
        assert!(now != first && originals.is_same(now, first));
        if is_saved_again {
            store.save().expect("saved");
        }
    }
    fs::remove_file(&file).expect("removed");
    assert!(store.restore().is_ok() && !file.exists(), "it is restored only once for each boot");
}

#[test]
fn a_name_that_is_taken_is_reported_and_not_overwritten() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved();
    reboot(&mut store);
    sh(&store, "echo other >./-b");
    assert!(store.restore().is_err() && Store::is_unrestored(&store.dir));
    assert_eq!(sh(&store, "cat ./-b work/a; rm ./-b fifo"), "other\na\n");
    store.restore().expect("restored");
    assert_eq!(sh(&store, "test ! -e fifo; cat ./-b"), "a\n");
}

#[test]
fn a_file_of_another_owner_does_not_spoil_the_archive() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved();
    sh(&store, "touch work/of-root");
    store.save().expect("saved");
    assert!(store.complete().is_err(), "a drain must not say that all is saved");
    sh(&store, "rm work/of-root");
    store.complete().expect("saved again");
    sh(&store, "touch work/of-root");
    store.save().expect("saved");
    reboot(&mut store);
    store.restore().expect("restored");
    assert_eq!(sh(&store, "ls work"), "a\n");
}

#[test]
fn a_file_that_would_be_lost_is_refused_in_advance() {
    holon_simkit::needs_root!();
    let (_dir, store) = saved();
    sh(&store, "mkdir -m 1777 shared; chown 1 shared; cp -p work/a shared");
    assert!(store.check(false).is_err());
    sh(&store, "rm shared/a");
    store.check(false).expect("nothing would be lost");
    sh(&store, "chmod 0 work/a");
    assert!(store.check(false).is_err());
}

fn refusal(store: &Store) -> String {
    format!("{:#}", store.check(false).expect_err("a file would be lost"))
}

/// A store whose user also has files in directories of root, after a save.
fn saved_below_root() -> (tempfile::TempDir, Store) {
    let (dir, mut store) = saved();
    store.account.groups.push(4242);
    sh(
        &store,
        "rm of-root; mkdir -p user/own team a/b; echo d | tee user/own/d team/d a/b/d
         chown -R nobody: user/own a/b/d; chown nobody team/d; chgrp -R 4242 team
         chmod 711 user; chmod 2770 team; chmod 1777 a/b",
    );
    store.check(false).and_then(|()| store.save()).expect("saved");
    (dir, store)
}

#[test]
fn files_in_directories_of_root_survive_with_those_directories() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved_below_root();
    let list = "find . -mindepth 1 -printf '%p %y %m %U %G\\n' | sort; cat user/own/d team/d a/b/d";
    let file = store.tops[0].join("team/d");
    let (before, first) = (sh(&store, list), Identity::at(&file).expect("there"));
    for at_boot in ["", "mkdir -m 711 user user/own; chown nobody user/own"] {
        reboot(&mut store);
        sh(&store, at_boot);
        let originals = store.restore().expect("restored");
        assert_eq!(sh(&store, list), before);
        assert!(originals.is_same(Identity::at(&file).expect("there"), first));
    }
    assert!(store.check(true).is_err(), "the archive of root would have the same files");
}

#[test]
fn nothing_is_restored_through_a_link_or_into_another_users_directory() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved_below_root();
    reboot(&mut store);
    sh(&store, "mkdir other a; ln -s other team; chown 1 a");
    assert!(store.restore().is_err());
    sh(&store, "rmdir other a; rm team");
    store.restore().expect("restored");
    assert_eq!(sh(&store, "cat team/d a/b/d"), "d\nd\n");
}

#[test]
fn a_file_in_a_directory_of_root_does_not_come_back_as_a_link() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved_below_root();
    sh(&store, "ln -sf x a/b/d; chown -h nobody: a/b/d; tar -cf ../store/tmp.tar a/b/d");
    reboot(&mut store);
    store.restore().expect("restored");
    sh(&store, "test -d a/b; test ! -L a/b/d");
}

#[test]
fn a_link_in_a_directory_of_root_does_not_get_another_target() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved();
    sh(&store, "mkdir d; cp -a link d/same; cp -a link d/other");
    store.save().expect("saved");
    sh(&store, "ln -sf y d/other; chown -h nobody: d/other; tar -cf ../store/tmp.tar d/*");
    reboot(&mut store);
    store.restore().expect("restored");
    assert_eq!(sh(&store, "readlink d/*"), "x\n");
}

#[test]
fn a_path_that_is_too_long_for_tar_is_refused() {
    holon_simkit::needs_root!();
    let (_dir, store) = saved();
    let path = format!("/{}", "n".repeat(255)).repeat(20);
    sh(&store, &format!("mkdir -p deep{path}; chown -R nobody: deep"));
    assert!(refusal(&store).ends_with("too long"));
}

#[test]
fn a_check_does_not_wait_for_a_save() {
    holon_simkit::needs_root!();
    let (_dir, store) = saved();
    let _saving = store.lock().expect("locked");
    store.check(false).expect("checked");
}

#[test]
fn a_refusal_names_a_file_at_any_depth() {
    holon_simkit::needs_root!();
    let (_dir, store) = saved();
    sh(&store, "mkdir -p x/y/z; cp -p work/a x/y/z; chown 1 x; chmod 711 x");
    assert!(refusal(&store).contains("x/y/z/a"));
    sh(&store, "chown 0 x; chmod 700 x/y");
    assert!(refusal(&store).contains("x/y"));
    sh(&store, "mv x systemd-private-1");
    store.check(false).expect("those are the files of a service");
}

#[test]
fn one_save_covers_all_jobs_that_had_left_before_it() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved();
    let is_written = |store: &Store, left| {
        let archive = || Identity::at(&store.archive(&store.tops[0]));
        let before = archive();
        store.save_since(left).expect("saved");
        archive() != before
    };
    let (first, second) = (Uptime::now(), Uptime::now());
    assert!(is_written(&store, first) && !is_written(&store, second));
    assert!(is_written(&store, Uptime::now()));
    reboot(&mut store);
    store.restore().expect("restored");
    assert!(is_written(&store, first), "the clock starts again at a boot");
}

#[test]
fn there_has_to_be_room_for_the_next_save_too() {
    assert_eq!(space_needed(6, 0, 0), 12);
    assert_eq!(space_needed(6, 6, 0), 6);
    assert_eq!(space_needed(2, 6, 0), 2);
    assert_eq!(space_needed(1, 0, 6), 7);
}

#[test]
fn a_failed_save_leaves_only_the_previous_one() {
    holon_simkit::needs_root!();
    let (_dir, mut store) = saved();
    let before = sh(&store, "echo new >work/a; ls ../store");
    // `setpriv` rejects this group, and so the archive is created but not written.
    store.account.groups.push(u32::MAX);
    assert!(store.save().is_err());
    store.account.groups.pop();
    assert_eq!(sh(&store, "ls ../store"), before);
    reboot(&mut store);
    store.restore().expect("restored");
    assert_eq!(sh(&store, "cat work/a"), "a\n");
}

#[test]
fn a_store_in_the_format_of_0_1_0_is_restored() {
    holon_simkit::needs_root!();
    const INDEX_0_1_0: &str = r#"{"account":{"uid":65534,"gid":65534,"groups":[65534],
        "name":"nobody","home":"/","shell":"/bin/sh"},"boot":"old 1 2","pending":[],
        "files":[["TOP",[1,1]],["TOP/work",[2,2]],["TOP/work/a",[3,3]]],
        "originals":[[[3,3],[4,4]]]}"#;
    let (_dir, mut store) = saved();
    sh(&store, "rm ../store/*; tar -cf ../store/tmp.tar --format=posix --numeric-owner work");
    let index = INDEX_0_1_0.replace("TOP", &store.tops[0].to_string_lossy());
    fs::write(store.dir.join("index.json"), index).expect("written");
    reboot(&mut store);
    let originals = store.restore().expect("restored");
    assert_eq!(sh(&store, "cat work/a"), "a\n");
    let restored = Identity::at(&store.tops[0].join("work/a")).expect("there");
    assert!(originals.is_same(restored, Identity([4, 4])));
}
