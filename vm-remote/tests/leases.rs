//! Simulates a home that changes files which a node has cached and mapped. The link stalls, recalls
//! and acks are lost, replies are overtaken, callers wake late, and the node's clock is slow.
//! No read may return what was there before a change whose call has returned.

use std::collections::VecDeque;

use holon_simkit::Rng;
use netproto::msg::fs::{Recall, RecallAck};
use netproto::Instant;
use vm_remote::fs::lease::{term, LeaseRateLimit, RecallSequence, RecentRecalls};
use vm_remote::fs::recall::{PendingRecalls, RecallTarget};

const FILES: usize = 3;
const EXPORT: u64 = 7;
/// The file whose pages the node maps. A mapping is read without any check of lease or term.
const MAPPED: usize = 0;
const MS: u64 = 1_000_000;

#[derive(Clone, Copy)]
struct Call {
    file: usize,
    mark: usize,
    sent_at: Instant,
    /// The content that the home has read, if it has also granted a lease.
    granted: Option<u64>,
}

enum Down {
    Recall(Recall),
    Reply(u64, Call),
}

enum Up {
    Request(Call),
    Ack(RecallAck),
}

#[derive(Default)]
struct World {
    now_ns: u64,
    up: VecDeque<Up>,
    down: VecDeque<Down>,

    recalls: PendingRecalls,
    content: [u64; FILES],
    leased: [bool; FILES],
    rate_limits: [LeaseRateLimit; FILES],
    working: Vec<Call>,
    writers: Vec<(usize, u64, u64)>,
    /// The last change whose call has returned.
    completed: [u64; FILES],

    sequence: RecallSequence,
    recent: RecentRecalls,
    copies: [Option<u64>; FILES],
    until_ns: u64,
    waking: Vec<Call>,
    mapping: Option<u64>,
    /// The recall to acknowledge once the mapping is gone.
    unmapping: Option<u64>,

    /// Cached reads, gaps, overtaken leases, repeated recalls, and reads of the mapping.
    counts: [u32; 5],
}

fn subject(export: u64, file: usize) -> RecallTarget {
    RecallTarget { export, handle: file as u64 + 1, file: file as u64 }
}

fn ack(number: u64, subject: RecallTarget, flags: u64) -> RecallAck {
    let [number, export, handle, flags] =
        [number, subject.export, subject.handle, flags].map(Into::into);
    RecallAck { number, mount: export, handle, flags }
}

fn at_ms(ms: u64) -> Instant {
    Instant::from_ns(ms * MS)
}

impl World {
    fn now(&self) -> Instant {
        Instant::from_ns(self.now_ns)
    }

    fn change(&mut self, file: usize, is_sent: bool) {
        self.content[file] += 1;
        if std::mem::take(&mut self.leased[file]) {
            let flags = if file == MAPPED { Recall::PAGES } else { 0 };
            let recall =
                self.recalls.recall(self.now(), subject(EXPORT, file), flags).expect("memory");
            self.down.extend(is_sent.then_some(Down::Recall(recall)));
        }
        self.writers.push((file, self.content[file], self.recalls.sent()));
    }

    fn release_writers(&mut self) {
        self.recalls.retransmit(self.now(), term(1), |recall| {
            self.counts[3] += 1;
            self.down.push_back(Down::Recall(recall));
        });
        self.writers.retain(|&(file, content, last)| {
            let waits = self.recalls.blocks(last, false, |it| it.file == file as u64);
            if !waits {
                self.completed[file] = self.completed[file].max(content);
            }
            waits
        });
    }

    fn unmap(&mut self, is_sent: bool) {
        if let Some(number) = self.unmapping.take() {
            self.mapping = None;
            let receipt = ack(number, subject(EXPORT, MAPPED), Recall::PAGES);
            self.up.extend(is_sent.then_some(Up::Ack(receipt)));
        }
    }

    fn read(&mut self, file: usize) {
        if let Some(copy) = self.mapping.filter(|_| file == MAPPED) {
            assert!(copy >= self.completed[file], "old mapping at {} ms", self.now_ns / MS);
            self.counts[4] += 1;
        }
        let own_ns = self.now_ns / 100 * 95;
        if let Some(copy) = self.copies[file].filter(|_| own_ns < self.until_ns) {
            assert!(copy >= self.completed[file], "old content at {} ms", self.now_ns / MS);
            self.counts[0] += 1;
            if file == MAPPED && self.unmapping.is_none() {
                self.mapping = Some(copy);
            }
        } else if self.up.len() + self.down.len() + self.working.len() < 6 {
            let (mark, asked) = (self.recent.mark(), Instant::from_ns(own_ns));
            self.up.push_back(Up::Request(Call { file, mark, sent_at: asked, granted: None }));
        }
    }

    fn at_home(&mut self) {
        let now = self.now();
        match self.up.pop_front() {
            Some(Up::Request(call @ Call { file, .. })) => {
                if !self.leased[file] && self.rate_limits[file].allows(now, term(1)) {
                    self.rate_limits[file].count_lease();
                    self.leased[file] = true;
                }
                let granted = self.leased[file].then_some(self.content[file]);
                self.working.push(Call { granted, ..call });
            }
            Some(Up::Ack(receipt)) => self.recalls.handle_ack(&receipt),
            None => {}
        }
    }

    fn at_node(&mut self) {
        let (before, number) = match self.down.pop_front() {
            Some(Down::Recall(recall)) => {
                let (number, file) = (recall.number.get(), recall.handle.get() as usize - 1);
                if file == MAPPED {
                    self.unmapping = self.unmapping.max(Some(number));
                } else {
                    let receipt = ack(number, subject(EXPORT, file), RecallAck::LEASES);
                    self.up.push_back(Up::Ack(receipt));
                }
                self.copies[file] = None;
                self.recent.record(file as u64 + 1);
                (number - 1, number)
            }
            Some(Down::Reply(recalls, call)) => {
                self.waking.push(call);
                (recalls, recalls)
            }
            None => return,
        };
        if self.sequence.has_missed(before) {
            self.copies = [None; FILES];
            self.recent.record(0);
            self.counts[1] += 1;
        }
        self.sequence.advance(number);
    }

    fn wake(&mut self, call: Call) {
        self.until_ns = self.until_ns.max(call.sent_at.after(term(1)).as_ns());
        if self.recent.is_unrecalled(call.mark, call.file as u64 + 1) {
            self.copies[call.file] = call.granted.or(self.copies[call.file]);
        } else {
            self.counts[2] += 1;
        }
    }
}

fn any(calls: &mut Vec<Call>, rng: &mut Rng) -> Option<Call> {
    (!calls.is_empty()).then(|| calls.swap_remove(rng.index(calls.len())))
}

#[test]
fn no_copy_outlives_a_change() {
    for seed in 0..100 {
        println!("seed {seed}");
        let (mut rng, mut world) = (Rng::new(seed), World::default());
        let mut stalled = [0; 2];
        for _ in 0..30_000 {
            world.now_ns += rng.below(6 * MS);
            if rng.one_in(1000) {
                stalled[rng.index(2)] = world.now_ns + rng.below(3000 * MS);
            }
            let file = rng.index(FILES);
            match rng.below(7) {
                0 if rng.one_in(6) => world.change(file, !rng.one_in(20)),
                1 => world.read(file),
                2 if stalled[0] < world.now_ns => world.at_home(),
                3 if stalled[1] < world.now_ns => world.at_node(),
                4 => {
                    if let Some(call) = any(&mut world.working, &mut rng) {
                        let recalls = world.recalls.sent();
                        world.down.push_back(Down::Reply(recalls, call));
                    }
                }
                5 => any(&mut world.waking, &mut rng).into_iter().for_each(|call| world.wake(call)),
                6 if rng.one_in(20) => world.unmap(!rng.one_in(10)),
                _ => {}
            }
            world.release_writers();
        }
        assert!(world.counts.iter().all(|count| *count > 0), "not all cases: {:?}", world.counts);
    }
}

#[test]
fn time_alone_never_ends_the_wait_for_pages() {
    let (mut pending, file) = (PendingRecalls::default(), subject(EXPORT, 1));
    pending.recall(at_ms(0), file, Recall::PAGES | Recall::MOVED).expect("memory");
    pending.handle_ack(&ack(1, file, RecallAck::LEASES));
    assert_eq!(pending.retransmit(at_ms(29_000), term(1), drop), 1);
    assert_eq!(pending.overdue(at_ms(29_000), term(30)), None);
    assert_eq!(pending.overdue(at_ms(30_000), term(30)), Some(file));
    assert!(pending.blocks(1, true, |_| true));
    pending.forget(EXPORT);
    assert!(pending.all_acked());
}

#[test]
fn a_slow_file_delays_neither_other_files_nor_other_exports() {
    let mut pending = PendingRecalls::default();
    let [slow, other_file, other_export] = [subject(EXPORT, 1), subject(EXPORT, 2), subject(9, 3)];
    for subject in [slow, other_file, other_export] {
        pending.recall(at_ms(0), subject, Recall::PAGES).expect("memory");
    }
    pending.handle_ack(&ack(3, other_export, Recall::PAGES));
    pending.handle_ack(&ack(2, other_file, Recall::PAGES));
    assert!(!pending.blocks(3, false, |it| it != slow));
    assert!(pending.blocks(3, false, |it| it == slow));
}

#[test]
fn an_export_that_is_late_with_events_is_waited_for_once() {
    let (mut pending, file) = (PendingRecalls::default(), subject(EXPORT, 1));
    pending.recall(at_ms(0), file, Recall::EVENTS).expect("memory");
    assert!(pending.blocks(1, false, |_| true));
    assert_eq!(pending.retransmit(at_ms(1000), term(1), drop), 1);
    pending.recall(at_ms(1000), file, Recall::EVENTS).expect("memory");
    assert!(!pending.blocks(2, false, |_| true));
    assert_eq!(pending.overdue(at_ms(99_000), term(30)), None);
    pending.handle_ack(&ack(2, subject(EXPORT, 5), Recall::EVENTS));
    pending.recall(at_ms(99_000), file, Recall::EVENTS).expect("memory");
    assert!(pending.blocks(3, false, |_| true));
}

#[test]
fn an_ack_for_an_unknown_export_or_number_ends_nothing() {
    let (mut pending, file) = (PendingRecalls::default(), subject(EXPORT, 1));
    pending.recall(at_ms(0), file, 0).expect("memory");
    pending.handle_ack(&ack(1, subject(9, 1), Recall::PAGES));
    pending.handle_ack(&ack(2, file, RecallAck::LEASES));
    assert!(pending.blocks(1, false, |_| true) && !pending.blocks(1, true, |_| true));
}

#[test]
fn recalls_that_are_forgotten_count_against_every_lease() {
    let mut recent = RecentRecalls::default();
    recent.record(1);
    assert!(
        recent.is_unrecalled(0, 2) && !recent.is_unrecalled(0, 1) && recent.is_unrecalled(1, 1)
    );
    (0..64).for_each(|_| recent.record(3));
    assert!(!recent.is_unrecalled(0, 1));
}
