//! Write-backs to files that are open, and to disks with little room.

use super::merging::on_small_disk;
use super::*;
use nix::fcntl::{fcntl, FcntlArg};
use std::io::Write;

fn open(bench: &Bench, name: &str) -> fs::File {
    fs::File::options().append(true).open(bench.original.join(name)).expect("there")
}

#[test]
fn an_open_file_gets_an_append_but_is_not_replaced() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo old >log; echo old >out");
    bench.leave(":");
    sh(&bench.copy, "echo job >>log; echo new >next; mv next out");
    let [mut log, out] = ["log", "out"].map(|it| open(&bench, it));
    let why = bench.end().expect("kept");
    assert!(why.contains("out is open for writing"), "{why}");
    assert_eq!(bench.files(), "log:old out:old");
    drop(out);
    bench.retry().expect("written");
    log.write_all(b"later\n").expect("written");
    assert_eq!(sh(&bench.original, "cat log out"), "old\njob\nlater\nnew\n");
}

#[test]
fn a_job_can_remove_the_file_that_the_daemon_keeps_locked_for_it() {
    holon_simkit::needs_root!();
    let bench = Bench::new(true, ": >lock");
    bench.leave(":");
    sh(&bench.copy, "rm lock");
    let (file, l_type) = (open(&bench, "lock"), libc::F_WRLCK as i16);
    let lock = libc::flock { l_type, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(&file, FcntlArg::F_OFD_SETLK(&lock)).expect("free");
    let (top, links) = ([bench.original.as_path()], [link_to(&file)]);
    locks::note(&bench.it, &bench.record(), &top, &links).expect("noted");
    drop(file);
    tick(&bench.it);
    assert_eq!(locks::files(&bench.it, JOB).len(), 1);
    assert_eq!(bench.end(), None);
    assert!(!bench.original.join("lock").exists());
}

#[test]
fn an_append_without_room_is_refused_before_it_is_staged() {
    holon_simkit::needs_root!();
    on_small_disk("echo old >log; echo data >input", |bench| {
        sh(&bench.copy, "yes | head -c 13M >>log; rm input");
        let error = bench.stage(Sequel::Ended).map(drop).expect_err("no room");
        assert!(format!("{error:#}").contains("No space left on device for"), "{error:#}");
        replaced::recover(&bench.it, &bench.record().account, None).expect("recovered");
        assert_eq!(bench.files(), "input:data log:old");
    });
}

#[test]
fn one_byte_of_a_file_that_fills_its_disk_is_written_back() {
    holon_simkit::needs_root!();
    on_small_disk("yes | head -c 16M >data", |bench| {
        let sum = sh(&bench.copy, "printf n | dd of=data conv=notrunc status=none; cksum <data");
        assert_eq!(bench.end(), None);
        assert_eq!(sh(&bench.original, "cksum <data"), sum);
    });
}
