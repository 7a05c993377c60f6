//! A home changes files of which a node has copies. The link stalls, recalls can't be sent, answers
//! are overtaken, callers wake late, and the node's clock is slow. No read may give what was there
//! before a change whose call has returned.

use std::collections::VecDeque;

use holon_simkit::Rng;
use netproto::Instant;
use vm_remote::tree::grant::{term, Borrower, Heat, Lender, Recent, Wait};

const FILES: usize = 3;
const MS: u64 = 1_000_000;

#[derive(Clone, Copy)]
struct Call {
    file: usize,
    mark: usize,
    asked: Instant,
    /// What was read at home, if it came with a grant.
    granted: Option<u64>,
}

enum Down {
    Recall(u64, usize),
    Reply(u64, Call),
}

enum Up {
    Ask(Call),
    Receipt(u64),
}

#[derive(Default)]
struct World {
    now_ns: u64,
    up: VecDeque<Up>,
    down: VecDeque<Down>,

    lender: Lender,
    content: [u64; FILES],
    lent: [bool; FILES],
    heat: [Heat; FILES],
    working: Vec<Call>,
    changers: Vec<(usize, u64, Option<Wait>)>,
    /// The last change whose call has returned.
    told: [u64; FILES],

    borrower: Borrower,
    recent: Recent,
    copies: [Option<u64>; FILES],
    until_ns: u64,
    waking: Vec<Call>,

    /// Reads of copies, gaps, overtaken grants, waits that ran out.
    counts: [u32; 4],
}

impl World {
    fn now(&self) -> Instant {
        Instant::from_ns(self.now_ns)
    }

    fn change(&mut self, file: usize, is_sent: bool) {
        self.content[file] += 1;
        if std::mem::take(&mut self.lent[file]) {
            let number = self.lender.recall(self.now(), false);
            self.down.extend(is_sent.then_some(Down::Recall(number, file)));
        }
        let wait = self.lender.wait(term(1), false);
        assert!(wait.is_none_or(|wait| wait.until.since(self.now()).as_ms() <= 1100));
        self.changers.push((file, self.content[file], wait));
    }

    fn release_changers(&mut self) {
        for (file, content, wait) in std::mem::take(&mut self.changers) {
            match wait.filter(|wait| !self.lender.has(wait.number)) {
                Some(open) if self.now() < open.until => self.changers.push((file, content, wait)),
                open => {
                    self.counts[3] += u32::from(open.is_some());
                    self.told[file] = self.told[file].max(content);
                }
            }
        }
    }

    fn read(&mut self, file: usize) {
        let own_ns = self.now_ns / 100 * 95;
        if let Some(copy) = self.copies[file].filter(|_| own_ns < self.until_ns) {
            assert!(copy >= self.told[file], "old content at {} ms", self.now_ns / MS);
            self.counts[0] += 1;
        } else if self.up.len() < 4 {
            let (mark, asked) = (self.recent.mark(), Instant::from_ns(own_ns));
            self.up.push_back(Up::Ask(Call { file, mark, asked, granted: None }));
        }
    }

    fn at_home(&mut self) {
        let now = self.now();
        match self.up.pop_front() {
            Some(Up::Ask(call @ Call { file, .. })) => {
                if !self.lent[file] && self.heat[file].allows(now, term(1)) {
                    self.heat[file].granted();
                    self.lent[file] = true;
                }
                let granted = self.lent[file].then_some(self.content[file]);
                self.working.push(Call { granted, ..call });
            }
            Some(Up::Receipt(number)) => self.lender.receipt(now, number),
            None => {}
        }
    }

    fn at_node(&mut self) {
        let (before, number) = match self.down.pop_front() {
            Some(Down::Recall(number, file)) => {
                self.copies[file] = None;
                self.recent.note(file as u64 + 1);
                (number - 1, number)
            }
            Some(Down::Reply(recalls, call)) => {
                self.waking.push(call);
                (recalls, recalls)
            }
            None => return,
        };
        if self.borrower.has_missed(before) {
            self.copies = [None; FILES];
            self.recent.note(0);
            self.counts[1] += 1;
        }
        if self.borrower.has_missed(number) {
            self.borrower.obeyed(number);
            self.up.push_back(Up::Receipt(self.borrower.seen()));
        }
    }

    fn wake(&mut self, call: Call) {
        self.until_ns = self.until_ns.max(call.asked.after(term(1)).as_ns());
        if self.recent.spares(call.mark, call.file as u64 + 1) {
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
            match rng.below(6) {
                0 if rng.one_in(6) => world.change(file, !rng.one_in(20)),
                1 => world.read(file),
                2 if stalled[0] < world.now_ns => world.at_home(),
                3 if stalled[1] < world.now_ns => world.at_node(),
                4 => {
                    if let Some(call) = any(&mut world.working, &mut rng) {
                        let recalls = world.lender.answer(world.now());
                        world.down.push_back(Down::Reply(recalls, call));
                    }
                }
                5 => any(&mut world.waking, &mut rng).into_iter().for_each(|call| world.wake(call)),
                _ => {}
            }
            world.release_changers();
        }
        assert!(world.counts.iter().all(|count| *count > 0), "not all cases: {:?}", world.counts);
    }
}

#[test]
fn a_silent_node_is_waited_for_once() {
    let mut lender = Lender::default();
    lender.recall(Instant::from_ns(5000 * MS), false);
    lender.recall(Instant::from_ns(7000 * MS), false);
    lender.receipt(Instant::from_ns(7000 * MS), 3);
    let until = Instant::from_ns(6100 * MS);
    assert_eq!(lender.wait(term(1), false), Some(Wait { number: 2, until }));
    assert_eq!(lender.wait(term(1), true), None);
}

#[test]
fn recalls_that_are_forgotten_count_against_every_grant() {
    let mut recent = Recent::default();
    recent.note(1);
    assert!(recent.spares(0, 2) && !recent.spares(0, 1) && recent.spares(1, 1));
    (0..64).for_each(|_| recent.note(3));
    assert!(!recent.spares(0, 1));
}
