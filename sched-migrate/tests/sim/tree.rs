//! The descendants in a process tree. They have no directory entry, follow the effects for their
//! root, and can outlive it.

use std::collections::{BTreeMap, BTreeSet};

use netproto::id::{AttemptId, Slot};
use netproto::msg::migrate::ImageKind;
use sched_migrate::{Effect, Failure};

use super::event::{Event, Local};
use super::world::{slot, timing, Task, World, NODES};

const MEMBERS_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Member {
    Runs,
    /// It has been asked to park, and still runs.
    Asked,
    Parked,
}

/// What a node has of the tree.
#[derive(Default)]
pub struct Branch {
    members: BTreeMap<u32, Member>,
    /// The tree's age that they have.
    age: u64,
    /// The attempt that was prepared here last.
    attempt: Option<AttemptId>,
    /// The stop goes on from the attempt before.
    was_held: bool,
    /// Helpers that are still at work.
    unready: usize,
}

struct Image {
    members: Vec<u32>,
    /// The tree's age at the capture.
    age: Option<u64>,
    target: (Slot, u64),
}

/// The true state of the tree, which no node sees.
#[derive(Default)]
pub struct Tree {
    /// Born, and not ended.
    living: BTreeSet<u32>,
    born: u32,
    /// How often it has resumed. Running an older copy would repeat work.
    age: u64,
    images: BTreeMap<AttemptId, Image>,
    /// A node was lost that may take members with it.
    pub is_excused: bool,
    /// The origin has not even the last entry of the root.
    pub is_forgotten: bool,
}

impl World {
    fn branch(&mut self, at: Slot) -> &mut Branch {
        &mut self.node(at).branch
    }

    fn runs_at(&self, at: Slot) -> bool {
        let node = &self.nodes[at.index()];
        matches!(node.task, Some(Task::Running(_)))
            || node.branch.members.values().any(|member| *member != Member::Parked)
    }

    fn busy_node(&self) -> Option<Slot> {
        (0..NODES).map(slot).find(|at| self.runs_at(*at) && !self.nodes[at.index()].paused)
    }

    pub fn fork(&mut self) {
        // An exec takes nobody along.
        let may = self.kind == ImageKind::Live && self.tree.living.len() < MEMBERS_MAX;
        let Some(at) = self.busy_node().filter(|_| may) else { return };
        self.tree.born += 1;
        let member = self.tree.born;
        self.tree.living.insert(member);
        self.branch(at).members.insert(member, Member::Runs);
        if self.node(at).freezing.is_some() {
            self.saw("a fork during the stop");
        }
    }

    pub fn member_ends(&mut self) {
        let Some(at) = self.busy_node() else { return };
        let mut members = self.branch(at).members.iter();
        let Some((&member, _)) = members.find(|(_, it)| **it != Member::Parked) else { return };
        self.branch(at).members.remove(&member);
        self.tree.living.remove(&member);
        if let Some(attempt) = self.node(at).freezing {
            self.saw("an end during the stop");
            self.gather(at, attempt);
            self.drain(at);
        }
    }

    /// What the driver does to them for an effect on their root.
    pub fn fan_out(&mut self, at: Slot, effect: &Effect) {
        match *effect {
            Effect::Prepare { attempt, target, .. } => {
                let members = self.branch(at).members.keys().copied().collect();
                let target = (target, self.node(at).up.get(&target).copied().unwrap_or(0));
                self.tree.images.insert(attempt, Image { members, age: None, target });
                self.branch(at).attempt = Some(attempt);
            }
            Effect::Freeze { attempt, .. } if !self.is_exec_at(at) => {
                self.branch(at).was_held = self.node(at).task == Some(Task::Frozen);
                self.ask(at, attempt);
                let (life, local) = (self.node(at).life, Local::StopOver(attempt));
                self.after(timing().stop.as_ns(), Event::Local { at, life, local });
            }
            Effect::Thaw { .. } => {
                let members = std::mem::take(&mut self.branch(at).members);
                let has = |state| members.values().any(|member| *member == state);
                if has(Member::Parked) && has(Member::Asked) {
                    self.saw("thawed when half of it stood");
                }
                if has(Member::Parked) && self.ended {
                    self.saw("thawed without its head");
                }
                let age = self.branch(at).age;
                self.let_run(at, members.into_keys().collect(), Some(age));
            }
            Effect::Release { attempt, .. } => {
                let Image { members, age, .. } = &self.tree.images[&attempt];
                self.let_run(at, members.clone(), *age);
            }
            Effect::BecomeSurrogate { .. } | Effect::End { .. } => {
                if self.runs_at(at) {
                    self.fail("a running member was given away");
                }
                if !self.branch(at).members.is_empty() && self.ended {
                    self.saw("left without its head");
                }
                self.branch(at).members.clear();
            }
            Effect::Kill { .. } => self.kill_members(at),
            _ => {}
        }
    }

    fn let_run(&mut self, at: Slot, members: Vec<u32>, age: Option<u64>) {
        if !members.is_empty() && age != Some(self.tree.age) {
            self.fail("a member runs twice from the same state");
        }
        self.tree.age += 1;
        self.branch(at).age = self.tree.age;
        self.branch(at).members = members.into_iter().map(|it| (it, Member::Runs)).collect();
    }

    /// Their memory goes too, so this ends them even if they run at the target.
    fn kill_members(&mut self, at: Slot) {
        let count = self.branch(at).members.len();
        self.branch(at).members.retain(|_, member| *member == Member::Runs);
        if self.branch(at).members.len() == count || self.tree.is_excused {
            return;
        }
        let attempt = self.branch(at).attempt.expect("they were stopped for one");
        let (target, life) = self.tree.images[&attempt].target;
        if !self.tree.is_forgotten || (self.node(target).alive && self.node(target).life == life) {
            self.fail("members were killed with their head");
        }
        self.saw("neither origin nor target can tell who won");
        self.tree.is_excused = true;
    }

    fn ask(&mut self, at: Slot, attempt: AttemptId) {
        let members = self.branch(at).members.iter();
        let news = members.filter(|(_, it)| **it == Member::Runs).map(|(member, _)| *member);
        for member in news.collect::<Vec<_>>() {
            self.branch(at).members.insert(member, Member::Asked);
            if !self.rng.one_in(self.odds.hangs * 2) {
                self.later(at, Local::Park { attempt, member });
            }
        }
    }

    pub fn park(&mut self, at: Slot, attempt: AttemptId, member: u32) {
        if self.node(at).freezing == Some(attempt) {
            self.branch(at).members.entry(member).and_modify(|it| *it = Member::Parked);
            self.gather(at, attempt);
        }
    }

    pub fn stop_over(&mut self, at: Slot, attempt: AttemptId) {
        let now = self.now();
        if self.node(at).freezing == Some(attempt) {
            self.node(at).mover.capture_failed(now, attempt, Failure::NotStopped);
        }
    }

    /// Looks for new members, and compares once all are frozen.
    pub fn gather(&mut self, at: Slot, attempt: AttemptId) {
        self.ask(at, attempt);
        if self.runs_at(at) {
            return;
        }
        let (now, odds) = (self.now(), self.odds.incompatible);
        self.node(at).freezing = None;
        let branch = &self.nodes[at.index()].branch;
        let image = self.tree.images.get_mut(&attempt).expect("it was prepared");
        image.age = Some(branch.age);
        let differs = !branch.members.keys().eq(&image.members);
        // Nothing changes while it is frozen.
        match differs || (!branch.was_held && self.rng.one_in(odds)) {
            true => self.node(at).mover.incompatible(now, attempt),
            false => self.node(at).mover.frozen(now, attempt),
        }
        if differs {
            self.saw("other members than were prepared");
        }
    }

    /// Starts the helper of each member, including the root. Each reports `done`.
    pub fn start_helpers(&mut self, at: Slot, attempt: AttemptId, done: impl Fn(bool) -> Local) {
        let count = self.tree.images[&attempt].members.len();
        self.branch(at).unready = count + 1;
        for _ in 0..count {
            if self.rng.one_in(self.odds.hangs * 4) {
                self.saw("a member's helper hangs");
            } else if self.rng.one_in(self.odds.restore_fails * 4) {
                self.saw("a member's helper fails");
                self.later(at, done(false));
            } else {
                self.later(at, done(true));
            }
        }
    }

    /// Whether it was the last.
    pub fn helper_done(&mut self, at: Slot, attempt: AttemptId) -> bool {
        if self.node(at).prepared != Some(attempt) {
            return false;
        }
        self.branch(at).unready -= 1;
        self.branch(at).unready == 0
    }

    pub fn lose_branch(&mut self, at: Slot) {
        let branch = std::mem::take(self.branch(at));
        let had_them = !branch.members.is_empty() && branch.age == self.tree.age;
        self.tree.is_excused |= had_them || at == self.origin;
    }

    /// Whether there are members, and all of them run.
    pub fn members_run(&self) -> bool {
        let all = self.nodes.iter().flat_map(|node| &node.branch.members);
        let running = all.filter(|(_, it)| **it == Member::Runs).map(|(member, _)| member);
        !self.tree.living.is_empty() && running.eq(&self.tree.living)
    }

    pub fn check_tree_instant(&self) {
        if (0..NODES).filter(|at| self.runs_at(slot(*at))).count() > 1 {
            self.fail("its members run on two nodes");
        }
        let mut all = self.nodes.iter().flat_map(|node| &node.branch.members);
        if all.any(|(member, it)| *it != Member::Parked && !self.tree.living.contains(member)) {
            self.fail("a member runs that has ended");
        }
    }

    pub fn check_tree_rest(&self) {
        let mut all = self.nodes.iter().flat_map(|node| node.branch.members.values());
        if all.any(|member| *member != Member::Runs) {
            self.fail("a member stays stopped");
        }
        let may_be_lost = self.tree.is_excused && self.running_at().is_none();
        if !(self.members_run() || self.tree.living.is_empty() || may_be_lost) {
            self.fail("a member has vanished, and nobody killed it");
        }
    }
}
