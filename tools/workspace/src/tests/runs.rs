//! A push, a job and a pull between peers that follow the protocol.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};

use holon_filetree::names::as_path;
use xxhash_rust::xxh3::xxh3_64;

use super::rig::{chmod, mtime, notes, set_mtime, snapshot, write, Rig};
use crate::content::BLOCK;
use crate::report::Reason;
use crate::{check, Error};

#[test]
fn only_changes_are_sent() {
    let rig = Rig::new(&["a.c", "src/b.c"]);
    fs::write(rig.local.join(as_path(b"\xff\n")), "").expect("write");
    let (there, back) = rig.run(|dir| write(dir, "out/a.o", "object"));
    assert_eq!((there.files, back.files), (3, 1));
    assert_eq!(rig.read("out/a.o"), "object");

    // The size and the mtime stay the same.
    let time = mtime(&rig.local, "a.c");
    write(&rig.local, "a.c", "new");
    set_mtime(&rig.local, "a.c", time);
    let (there, back) = rig.run(|dir| assert_eq!(snapshot(dir), snapshot(&rig.local)));
    assert_eq!((there.files, there.bytes, back.files), (1, 3, 0));
}

#[test]
fn only_changed_blocks_are_sent() {
    let rig = Rig::new(&[]);
    let mut data = [vec![7_u8; 3 * BLOCK], vec![0; BLOCK + 5]].concat();
    write(&rig.local, "data", &data);
    data[BLOCK] = 1;
    assert_eq!(rig.run(|dir| write(dir, "data", &data)).1.bytes, BLOCK as u64);
    assert!(fs::read(rig.local.join("data")).expect("read") == data);
    write(&rig.local, "data", &data[..BLOCK + 9]);
    assert_eq!(rig.run(|dir| assert!(snapshot(dir) == snapshot(&rig.local))).0.bytes, 0);
}

/// Makes a few changes, some of which fail because of the type of an entry.
fn mutate(dir: &Path, seed: u64) {
    const PATHS: [&str; 8] = ["a", "a/a", "a/b", "a/a/a", "a.c", "b", "b/a", "c"];
    for step in 0..8 {
        let random = xxh3_64(&(seed * 8 + step).to_le_bytes()).to_le_bytes().map(usize::from);
        let (path, other) = (dir.join(PATHS[random[0] % 8]), dir.join(PATHS[random[1] % 8]));
        let _ = match random[2] % 8 {
            0 | 1 => fs::write(path, format!("{seed} {step}")),
            2 | 3 => fs::create_dir_all(path),
            4 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
            5 => symlink("c", path),
            _ => fs::rename(path, other),
        };
    }
}

#[test]
fn random_changes_arrive_in_both_directions() {
    let rig = Rig::new(&[]);
    for round in 0..100 {
        mutate(&rig.local, 2 * round);
        let (_, workspace) = rig.push();
        let remote = workspace.path();
        assert_eq!(snapshot(&remote), snapshot(&rig.local), "push {round}");
        mutate(&remote, 2 * round + 1);
        let report = rig.pull(workspace);
        assert!(report.notes.is_empty(), "{round}: {report:?}");
        assert_eq!(snapshot(&remote), snapshot(&rig.local), "pull {round}");
    }
}

#[test]
fn local_edits_during_the_run_are_kept() {
    let rig = Rig::new(&["both", "gone", "same", "dir/old"]);
    let edited = ["both", "gone", "same", "new", "dir/mine"];
    let (_, back) = rig.run(|dir| {
        for name in edited {
            write(&rig.local, name, "mine");
        }
        write(dir, "both", "job");
        write(dir, "new", "job");
        write(dir, "same", "mine");
        fs::remove_file(dir.join("gone")).expect("remove");
        fs::remove_dir_all(dir.join("dir")).expect("remove");
    });
    let conflict = |name| (name, Reason::Conflict);
    let expected = [conflict("both"), ("dir", Reason::NotEmpty), conflict("gone"), conflict("new")];
    assert_eq!(notes(&back), expected);
    assert!(!back.is_complete());
    assert_eq!(edited.map(|name| rig.read(name)), ["mine"; 5]);
    assert_eq!(rig.read(".holon-conflicts/1/both"), "job");
    rig.run(|dir| {
        assert_eq!(fs::read(dir.join("both")).expect("read"), b"mine");
        assert!(!dir.join(".holon-conflicts").exists());
    });
}

#[test]
fn a_local_removal_or_rename_during_the_run_is_not_undone() {
    let rig = Rig::new(&["deleted", "src/a.c"]);
    let (_, back) = rig.run(|dir| {
        fs::remove_file(rig.local.join("deleted")).expect("remove");
        fs::rename(rig.local.join("src"), rig.local.join("lib")).expect("rename");
        ["deleted", "src/a.c", "src/new/b.c"].iter().for_each(|name| write(dir, name, "job"));
    });
    let expected = ["deleted", "src/a.c", "src/new", "src/new/b.c"];
    assert_eq!(notes(&back), expected.map(|name| (name, Reason::Gone)));
    assert!(!back.is_complete());
    assert_eq!(rig.read(".holon-conflicts/1/src/new/b.c"), "job");
    rig.run(|dir| {
        for top in [dir, rig.local.as_path()] {
            assert!(!top.join("deleted").exists() && !top.join("src").exists(), "{top:?}");
        }
    });
}

#[test]
fn what_is_replaced_or_removed_is_kept_and_removals_are_reported() {
    let rig = Rig::new(&["old", "changed"]);
    let back = rig.sh("rm old; echo job >changed");
    assert!(back.is_complete() && rig.held().is_none());
    assert_eq!([rig.kept(&back, "old"), rig.kept(&back, "changed")], ["old", "changed"]);
    let [message] = &back.messages("lab")[..] else { panic!("{back:?}") };
    let command = format!("files recover {}", back.kept.as_ref().expect("kept"));
    assert!(message.contains("\"old\"") && message.contains(&command), "{message}");

    let back = rig.sh("touch changed");
    assert!(back.kept.is_none() && back.messages("lab").is_empty(), "{back:?}");
}

#[test]
fn a_conflict_that_cannot_be_set_aside_stays_in_the_workspace() {
    let rig = Rig::new(&["both", ".holon-conflicts"]);
    let (_, back) = rig.run(|dir| {
        write(&rig.local, "both", "mine");
        write(dir, "both", "job");
    });
    assert!(back.is_held && !back.is_complete(), "{back:?}");
    fs::remove_file(rig.local.join(".holon-conflicts")).expect("remove");
    rig.pull(rig.held().expect("held"));
    assert_eq!([rig.read("both"), rig.read(".holon-conflicts/1/both")], ["mine", "job"]);
}

#[test]
fn stores_to_a_mapping_are_sent_and_not_overwritten() {
    const PROGRAM: &str = "import mmap, sys
with open('data', 'r+b') as file:
    memory = mmap.mmap(file.fileno(), 0)
for line in sys.stdin:
    memory[:1] = line[:1].encode()
    print(flush=True)";
    let rig = Rig::new(&["data"]);
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-Sc", PROGRAM]).current_dir(&rig.local);
    let mut child = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python3");
    let mut input = child.stdin.take().expect("pipe");
    let mut replies = BufReader::new(child.stdout.take().expect("pipe")).lines();
    let mut store = |digit: u8| {
        input.write_all(&[digit, b'\n']).expect("write");
        replies.next().expect("a reply").expect("read");
    };
    for digit in [b'1', b'2'] {
        store(digit);
        rig.run(|dir| assert_eq!(fs::read(dir.join("data")).expect("read")[0], digit));
    }
    let (_, back) = rig.run(|dir| {
        store(b'3');
        write(dir, "data", "job");
    });
    assert_eq!(notes(&back), [("data", Reason::Conflict)]);
    assert_eq!(rig.read("data"), "3ata");
    drop(input);
    assert!(child.wait().expect("wait").success());
}

#[test]
fn hard_links_are_no_conflict() {
    let rig = Rig::new(&["a"]);
    fs::hard_link(rig.local.join("a"), rig.local.join("b")).expect("link");
    let (_, back) = rig.run(|dir| {
        write(dir, "a", "1");
        write(dir, "b", "2");
    });
    assert!(back.is_complete(), "{back:?}");
    assert_eq!([rig.read("a"), rig.read("b")], ["1", "2"]);
}

fn make_unsafe_entries(dir: &Path) {
    write(dir, "lib/setid", "");
    chmod(dir, "lib/setid", 0o4755);
    UnixListener::bind(dir.join("socket")).expect("bind");
    let links = [("abs", "/nowhere"), ("lib/top", ".."), ("up", "../x"), ("via", "lib/top/..")];
    for (name, target) in links {
        symlink(target, dir.join(name)).expect(name);
    }
}

#[test]
fn unsafe_entries_are_refused_in_both_directions() {
    let link = |name| (name, Reason::OutsideLink);
    let (setid, socket) = (("lib/setid", Reason::SetId), ("socket", Reason::Special));
    let expected = [link("abs"), setid, socket, link("up"), link("via")];
    let rig = Rig::new(&[]);
    assert_eq!(notes(&rig.run(make_unsafe_entries).1), expected);
    assert!(rig.held().is_some(), "the set-ID file is only in the workspace");
    assert_eq!(snapshot(&rig.local).len(), 2);

    let rig = Rig::new(&[]);
    make_unsafe_entries(&rig.local);
    symlink("/usr/bin/python3", rig.local.join("python")).expect("link");
    assert_eq!(notes(&rig.run(|dir| assert_eq!(snapshot(dir).len(), 3)).0), expected);
    assert_eq!(snapshot(&rig.local).len(), 8);
}

#[test]
fn protected_names_are_not_written_back() {
    let rig = Rig::new(&[".git/config"]);
    let written = [".git/hooks/pre-commit", ".holonignore", "dep/.GIT/HEAD"];
    let (_, back) = rig.run(|dir| {
        fs::remove_file(dir.join(".git/config")).expect("remove");
        for name in written {
            write(dir, name, "job");
        }
    });
    let expected = [".git", ".holonignore", "dep/.GIT"].map(|name| (name, Reason::Protected));
    assert_eq!(notes(&back), expected);
    assert_eq!(snapshot(&rig.local).len(), 3);
    let (_, back) =
        rig.run(|dir| assert_eq!(written.map(|name| dir.join(name).exists()), [false, true, true]));
    assert!(back.notes.is_empty(), "{back:?}");
    fs::remove_dir(rig.local.join("dep")).expect("remove");
    rig.run(|dir| assert!(!dir.join("dep").exists()));
}

#[test]
fn ignored_paths_travel_in_neither_direction() {
    let files = ["a/x.key", "a/public.key", "cache/x", "a/cache", "top", "a/top"];
    let rig = Rig::new(&files);
    write(&rig.local, ".holonignore", "# secrets\n*.key\n!public.key\ncache/\n/top\n");
    let before = snapshot(&rig.local);
    let (_, back) = rig.run(|dir| {
        let sent = files.map(|name| dir.join(name).exists());
        assert_eq!(sent, [false, true, false, true, false, true]);
        write(dir, "cache/y", "job");
        write(dir, "top", "job");
    });
    assert_eq!(notes(&back), [("cache", Reason::Ignored)]);
    assert_eq!(snapshot(&rig.local), before);
}

#[test]
fn patterns_that_git_reads_differently_match_too() {
    let files = ["secret", "{{name}}", "a\\b", "\u{e9}.key"];
    let rig = Rig::new(&files);
    write(&rig.local, ".holonignore", "./secret\n{{name}}\na\\b\n?.key\n");
    rig.run(|dir| assert_eq!(files.map(|name| dir.join(name).exists()), [false; 4]));
}

#[test]
fn a_closed_directory_is_not_taken_for_empty() {
    let rig = Rig::new(&["dir/file"]);
    assert_eq!(rig.run(|dir| chmod(dir, "dir", 0)).1.removed.len(), 0);
    assert_eq!(rig.read("dir/file"), "dir/file");
}

#[test]
fn an_unreadable_result_is_brought_back() {
    let rig = Rig::new(&[]);
    rig.run(|dir| {
        write(dir, "result", "42");
        chmod(dir, "result", 0);
    });
    assert_eq!(rig.read("result"), "42");
}

#[test]
fn a_link_cannot_leave_through_one_of_the_users() {
    let rig = Rig::new(&[]);
    symlink("..", rig.local.join("data")).expect("link");
    let (_, back) = rig.run(|dir| {
        symlink(".", dir.join("top")).expect("link");
        symlink("top/data/x", dir.join("log")).expect("link");
    });
    assert_eq!(notes(&back), [("log", Reason::OutsideLink)]);
}

#[test]
fn the_root_directory_is_refused() {
    assert!(matches!(check(Path::new("/")), Err(Error::Home(_))));
}

#[test]
fn a_program_that_has_a_file_open_loses_no_write() {
    let names = ["results", "rewritten", "removed"];
    let rig = Rig::new(&names);
    let open = |name| fs::File::options().append(true).open(rig.local.join(name)).expect(name);
    let writers = names.map(open);
    let report = rig.sh("echo ' job' >>results; echo new >rewritten; rm removed");
    writers.iter().for_each(|mut it| it.write_all(b"!").expect("write"));
    assert_eq!(names.map(|it| rig.read(it)), ["results job\n!", "rewritten!", "removed!"]);
    assert_eq!(notes(&report), [("removed", Reason::InUse), ("rewritten", Reason::InUse)]);
    assert!(!report.is_complete());
    assert_eq!(rig.read(".holon-conflicts/1/rewritten"), "new\n");
    assert_eq!(rig.kept(&report, "results"), "results");
}
