//! Reads the checkpoints that releases have exported.

use super::processes::Processes;
use super::saved::Saved;
use crate::cluster::record::log_path;
use crate::host::users::account;
use ckpt::object::change::Span;
use ckpt::object::fd::FileKind;
use holon_checkpoint_file::Reader;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

fn open(sample: &Path) -> Reader {
    let file = File::open(sample.join("job.ckpt")).expect("the sample");
    Reader::open(file, None, &|_, _| {}).expect("intact")
}

fn sample() -> Reader {
    open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/checkpoint-1").as_ref())
}

fn read(reader: &Reader) -> Saved<'_> {
    let nobody = account("nobody").expect("everywhere");
    let saved = Saved::read(&Default::default(), reader, &nobody);
    let mut saved = saved.expect("all sections are valid");
    saved.confine(&nobody, &[]).expect("within any user's rights");
    assert_eq!(saved.processes.images.manifests[0].creds.user.effective, nobody.uid);
    saved
}

#[test]
fn the_released_checkpoints_can_become_new_jobs() {
    holon_simkit::needs_root!();
    let samples = holon_simkit::samples::released("checkpoint-");
    assert!(!samples.is_empty());
    samples.iter().for_each(|sample| assert_restorable(&open(sample)));
}

fn assert_restorable(reader: &Reader) {
    let mut saved = read(reader);
    assert_eq!((saved.job.name.as_deref(), &*saved.job.command), (Some("sample"), "/opt/sample"));
    assert_ne!(saved.processes.memory_bytes(), 0);
    saved.processes.set_job(4711).expect("renumbered");
    let (frozen, log) = (&saved.processes.images.frozen[0], log_path(4711));
    let has = |wanted: &dyn Fn(&FileKind) -> bool| frozen.files.descriptions.iter().any(wanted);
    assert!(has(&|it| matches!(it, FileKind::Path(it) if *it.path == *log.as_os_str().as_bytes())));
    assert!(has(&|it| matches!(it, FileKind::Pipe(it) if *it.unread == *b"after\n")));
    assert_eq!(frozen.locks.files.len(), 1);
    saved.processes.images.encode().expect("encodes");
}

#[test]
fn an_image_in_a_sandbox_has_the_filter_exactly_once() {
    holon_simkit::needs_root!();
    let (reader, mut user) = (sample(), account("nobody").expect("everywhere"));
    let mut saved = read(&reader);
    user.sandbox = Some(Box::default());
    for _ in 0..2 {
        saved.confine(&user, &[]).expect("confined");
        let memory = saved.processes.images.manifests[0].memory().expect("a live process");
        let filters = memory.process_state.filters.iter().map(|it| it.program.to_vec());
        assert_eq!(filters.collect::<Vec<_>>(), [crate::host::seccomp::program()]);
    }
    saved.processes.images.encode().expect("encodes");
}

#[test]
fn sections_of_different_jobs_are_refused() {
    holon_simkit::needs_root!();
    let reader = sample();
    let mut job = read(&reader).job;
    job.main_pid += 1;
    assert!(Processes::read(&reader, &job).is_err());
}

#[test]
fn a_process_that_has_lowered_a_limit_below_its_use_is_refused() {
    holon_simkit::needs_root!();
    let reader = sample();
    let mut images = read(&reader).processes.images;
    let (manifest, frozen) = (&mut images.manifests[0], &mut images.frozen[0]);
    manifest.task.rlimits[libc::RLIMIT_NPROC as usize].hard = 0;
    frozen.regions.locked = vec![Span { start: 4096, end: 3 * 4096 }];
    for (hard, is_confined, fits) in [(8192, true, true), (4096, true, false), (0, false, true)] {
        manifest.task.rlimits[libc::RLIMIT_MEMLOCK as usize].hard = hard;
        assert_eq!(super::limits::check(manifest, frozen, is_confined).is_ok(), fits, "{hard}");
    }
}
