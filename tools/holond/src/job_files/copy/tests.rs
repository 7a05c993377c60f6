//! Copies between two job roots, each with its own tmpfs, in a private mount namespace.

use super::receive::Receiver;
use super::send::Sender;
use super::snapshot::Snapshot;
use super::walk::Tree;
use crate::cluster::record::log_path;
use crate::init::portable::{below, CONFIGURATION};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::digest::Cache;
use nix::mount::{mount, MsFlags};
use nix::sched::{unshare, CloneFlags};
use std::cell::RefCell;
use std::path::Path;
use std::process::Command;

fn sh(root: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(root).output().expect("sh");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs `before`, the first pass, `between` and the second pass, and compares the two roots.
/// Returns the number of bytes that the second pass has sent.
fn copy(before: &'static str, between: &'static str) -> Result<u64, Blocked> {
    let top = tempfile::tempdir().expect("a directory");
    let (source, target) = (top.path().join("source"), top.path().join("target"));
    // The namespace belongs to this thread, and its mounts end with it.
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNS).expect("the tests run as root");
        let none: Option<&str> = None;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private");
        for root in [&source, &target] {
            std::fs::create_dir_all(root.join(".holon")).expect("created");
            crate::init::create_stores(root).expect("mounted");
            sh(root, "mkdir -p var/log/holon; : >var/log/holon/job-3.out");
        }
        let allocate = Box::new(|_: &std::fs::File, _, _| Ok(()));
        let receiver =
            Receiver::new(&target, &below(&target, log_path(3)), allocate).expect("ready");
        let (receiver, digests) = (RefCell::new(receiver), Cache::default());
        let send = |ops: Vec<_>, blob: &[u8], _| {
            let applied = receiver.borrow_mut().apply(&ops, blob, &digests);
            applied.map_err(|error| Blocked::new(Cause::Target, error))
        };
        sh(&source, before);
        let mut sender = Sender::new(&source, 3, &send)?;
        let etc = Tree::of_store(&source, &CONFIGURATION).expect("there").remove(0);
        sender.send_configuration(&Snapshot::take(&etc, false).expect("listed"))?;
        sender.send_ahead(Vec::new())?;
        let ahead = sender.copied_bytes();
        sh(&source, between);
        sender.finish(Vec::new())?;
        let listing = "find tmp var/tmp dev/shm -printf '%p %i %n %y %m %U %G %T@ %l\\n' | sort
                       find etc -printf '%p %y %m %U %G %T@ %l\\n' | sort
                       find tmp var dev etc -type f -size -9M -exec cksum {} + | sort
                       find tmp -size +9M -printf '%p %s\\n' -exec tail -c 3 {} +
                       find tmp -name 'sparse*' -printf '%b\\n'";
        assert_eq!(sh(&target, listing), sh(&source, listing));
        Ok(sender.copied_bytes() - ahead)
    });
    thread.join().expect("no panic")
}

#[test]
fn every_kind_of_file_keeps_its_number_and_attributes() {
    holon_simkit::needs_root!();
    let before = "cd tmp; echo old >a; : >gone; rm gone; mkdir -p d/e; mv a d/e/a; ln d/e/a hard
                  ln -s /etc/shadow link; mkfifo fifo; chown -h 7:8 link d; chmod 4711 hard
                  echo x >\"$(printf 'b\\377')\"; truncate -s 1T sparse; echo end >>sparse; cd ..
                  echo 1 >var/tmp/v; echo 2 >dev/shm/s; mkdir etc/ssh; echo 3 >etc/ssh/key
                  chmod 600 etc/ssh/key; ln -s ssh etc/link; echo log >var/log/holon/job-3.out";
    assert_eq!(copy(before, ":").map_err(|it| it.error), Ok(0));
}

#[test]
fn the_second_pass_sends_only_what_has_changed() {
    holon_simkit::needs_mounts!();
    let before = "cd tmp; for f in same changed shrunk punched gone; do
                  head -c 1M /dev/urandom >$f; done; mkdir d; touch -d @5 changed";
    let between = "cd tmp; printf XXXXXXXX | dd of=changed bs=1 seek=300000 conv=notrunc
                   touch -d @5 changed
                   truncate -s 128K shrunk; fallocate -p -o 128K -l 128K punched; rm gone; rmdir d
                   mkdir d; mv same d/renamed; echo new >new
                   echo more >>../var/log/holon/job-3.out";
    assert_eq!(copy(before, between).map_err(|it| it.error), Ok(4096 + super::CHUNK_LEN + 4 + 5));
}

#[test]
fn a_file_may_change_its_length_within_a_page() {
    holon_simkit::needs_mounts!();
    let before = "cd tmp; yes | head -c 10000 | tee grown >shrunk";
    let between = "cd tmp; echo >>grown; truncate -s 5000 shrunk";
    assert_eq!(copy(before, between).map_err(|it| it.error), Ok(10001 % 4096 + 5000 % 4096));
}

#[test]
fn a_file_that_the_first_pass_has_missed_needs_another_attempt() {
    holon_simkit::needs_mounts!();
    let hidden = "echo x >.holon/scratch/hidden; echo y >tmp/later";
    let stays = copy(hidden, "mv .holon/scratch/hidden .holon/scratch/tmp/").expect_err("too late");
    assert_eq!(stays.cause, Cause::Change);
}
