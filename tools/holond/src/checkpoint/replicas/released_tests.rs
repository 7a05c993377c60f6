//! A checkpoint file of format 2 with the notes of its stream, as releases have stored them.

use super::{disk, notes};
use crate::cluster::record::checkpoints::{FileId, Stored};
use crate::daemon::tests::daemon_storing_in;
use holon_checkpoint_file::{Commit, Content, Format, Writer};
use holon_cluster_state::stream::Stream;
use holon_simkit::samples;
use std::path::Path;

const JOB: u32 = 7;
const FILE: FileId = FileId { run: 0, first: 1, nonce: 42 };
const STREAM: Stream = Stream { run: 0, base: 1, is_closed: false, nonce: 43, witnesses: [0, 1] };

/// A section of many pieces, of which the checkpoints share nearly all.
fn listing(number: u64) -> Vec<String> {
    let mut names: Vec<_> = (0..2000).map(|it| format!("file-{it}")).collect();
    names.insert(1000, format!("added-{number}"));
    names
}

fn memory(number: u64) -> Vec<u8> {
    format!("the memory of checkpoint {number}").into_bytes()
}

fn write(dir: &Path) {
    let node = daemon_storing_in(dir, 2, 0).node.clone();
    let output = disk::Output::open(&node, JOB, FILE, 0).expect("created");
    let mut writer = Writer::with_format(Box::new(output), Format::Pieces).expect("begun");
    let [base, next] = [1, 2].map(|number| {
        writer.begin();
        let content = writer.store(&memory(number)).expect("written");
        writer.section("memory", &content).expect("written");
        writer.section("listing", &listing(number)).expect("written");
        let Commit { len, digest } = writer.commit().expect("committed");
        Stored { number, file: FILE, len, digest, holders: vec![0, 1], ..Stored::default() }
    });
    notes::create(&node, JOB, STREAM, &base).expect("created");
    notes::add(&node, (JOB, STREAM), &next, || Ok(())).expect("noted");
}

#[test]
fn a_takeover_finds_both_checkpoints_of_a_stream() {
    samples::check("stream", write, |dir| {
        let node = daemon_storing_in(dir, 2, 0).node.clone();
        let notes = notes::seal(&node, JOB, STREAM).expect("sealed").expect("found");
        assert_eq!(notes.synced, 2);
        for (stored, number) in notes.places.iter().zip([2, 1]) {
            let stored = stored.as_ref().expect("intact");
            assert_eq!((stored.number, &stored.holders[..]), (number, &[0, 1][..]));
            let reader = disk::verify(&node, JOB, stored, &drop).expect("read").expect("intact");
            assert_eq!(reader.section::<Vec<String>>("listing").expect("read"), listing(number));
            let content: Content = reader.section("memory").expect("read");
            assert_eq!(reader.load(&content, 100).expect("read"), memory(number));
        }
    });
}
