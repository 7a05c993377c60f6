//! Simulates machines, changes to their nodes.toml, and the network between them.

use super::{Member, Members, Membership};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes of slot 0, 1 and so on; `-` is none. A node's first letter is its machine, so `c2` is
/// what machine c is called with a new key.
pub(super) fn set(text: &str) -> Members {
    let nodes = (0..).zip(text.split(' ')).filter(|(_, id)| *id != "-");
    nodes.map(|(slot, id)| (slot, id.to_owned())).collect()
}

fn find(file: &Members, machine: char) -> Option<(u32, String)> {
    file.iter().find(|(_, id)| id.starts_with(machine)).cloned()
}

/// A machine, its daemon, and what it knows of jobs.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) members: Membership,
    /// Who has heard its daemon.
    heard_by: BTreeSet<char>,
    /// A hello that is not sent before others have told it more.
    pub(super) hello: Option<Member>,
    pub(super) is_full: bool,
    /// The highest job number that it knows.
    number: u32,
    /// The latest run that it knows of a restartable job, and its home's slot.
    run: (u32, u32),
    /// Whether that job runs here.
    pub(super) is_running: bool,
}

impl Machine {
    fn look(&mut self) {
        let sets = self.members.next();
        if !self.is_full {
            self.members.ours.sets = sets;
        }
    }
}

/// Some machines and the network between them.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) machines: BTreeMap<char, Machine>,
    /// Links that are cut.
    cut: BTreeSet<(char, char)>,
}

impl Cluster {
    /// Machines that are new, with the same file. The first of them runs a job.
    pub(super) fn new(nodes: &str) -> Self {
        let mut cluster = Self::default();
        cluster.start(&nodes.replace(' ', ""), nodes);
        cluster.machines.values_mut().next().expect("one").is_running = true;
        cluster
    }

    /// Starts machines' daemons with a file, one after another, and lets all talk.
    pub(super) fn start(&mut self, machines: &str, nodes: &str) {
        for machine in machines.chars() {
            self.start_one(machine, &set(nodes));
            self.talk();
        }
    }

    pub(super) fn start_one(&mut self, machine: char, file: &Members) {
        let Some((slot, _)) = find(file, machine) else { return };
        let it = self.machines.entry(machine).or_default();
        it.members = Membership::new(slot, it.members.ours.clone().started(slot, file.clone()));
        it.heard_by.clear();
        it.hello = None;
        it.look();
    }

    /// A machine comes back with an empty disk. The others have noticed that it was away.
    pub(super) fn lose_disk(&mut self, machine: char) {
        let lost = self.machines.insert(machine, Machine::default()).expect("started").members;
        for other in self.machines.values_mut() {
            if lost.ours.ids.iter().any(|one| other.members.ours.file.contains(one)) {
                other.members.forget(lost.own);
            }
        }
        self.start_one(machine, &lost.ours.file);
    }

    fn hears(&self, one: char, other: char) -> bool {
        let file = |machine| self.machines.get(&machine).map(|it| &it.members.ours.file);
        let (Some(ours), Some(theirs)) = (file(one), file(other)) else { return false };
        let lists = |file: &Members, node| find(file, node) == find(&self.own_file(node), node);
        let is_cut = self.cut.contains(&(one.min(other), one.max(other)));
        !is_cut && one != other && lists(ours, other) && lists(theirs, one)
    }

    fn own_file(&self, machine: char) -> Members {
        self.machines[&machine].members.ours.file.clone()
    }

    fn heard_by(&self, machine: char) -> Vec<char> {
        let others = self.machines.keys().copied();
        others.filter(|other| self.hears(machine, *other)).collect()
    }

    fn slots(&self, machines: &[char]) -> Vec<u32> {
        machines.iter().map(|machine| self.machines[machine].members.own).collect()
    }

    /// A machine tells those that hear it all that it knows, unless the message is lost.
    pub(super) fn say(&mut self, from: char, mut is_lost: impl FnMut() -> bool) {
        let one = self.machines.get_mut(&from).expect("started");
        let word = one.hello.take().unwrap_or_else(|| one.members.ours.clone());
        for to in self.heard_by(from) {
            if is_lost() {
                continue;
            }
            let one = self.machines.get_mut(&from).expect("started");
            let is_first = one.heard_by.insert(to);
            let (slot, number, run) = (one.members.own, one.number, one.run);
            let other = self.machines.get_mut(&to).expect("started");
            if is_first {
                other.members.forget(slot);
            }
            other.members.hear(slot, word.clone());
            other.number = other.number.max(number);
            // What should run there and does not is another machine's or of an earlier life.
            if run.1 != other.members.own && run > other.run {
                (other.run, other.is_running) = (run, false);
            }
            other.look();
        }
    }

    pub(super) fn talk(&mut self) {
        let machines: Vec<char> = self.machines.keys().copied().collect();
        (0..8).for_each(|_| machines.iter().for_each(|machine| self.say(*machine, || false)));
    }

    /// Cuts the network in two, and nowhere else.
    pub(super) fn cut(&mut self, away: &str) {
        let pairs = ('a'..='g').flat_map(|one| (one..='g').map(move |other| (one, other)));
        self.cut =
            pairs.filter(|(one, other)| away.contains(*one) != away.contains(*other)).collect();
        self.miss();
    }

    /// Cuts a link, or joins it again.
    pub(super) fn change_link(&mut self, one: char, other: char) {
        let link = (one.min(other), one.max(other));
        if !self.cut.remove(&link) {
            self.cut.insert(link);
        }
        self.miss();
    }

    /// All forget those that they do not hear.
    fn miss(&mut self) {
        for machine in self.machines.keys().copied().collect::<Vec<_>>() {
            let heard = self.slots(&self.heard_by(machine));
            let it = self.machines.get_mut(&machine).expect("started");
            it.members.said.retain(|slot, _| heard.contains(slot));
        }
    }

    /// Whether a machine ends its restartable jobs, when it has heard what its peers know.
    pub(super) fn fences(&self, machine: char) -> bool {
        let mut seen = self.heard_by(machine);
        let mut members = self.machines[&machine].members.clone();
        for other in &seen {
            let word = self.machines[other].members.ours.clone();
            members.hear(self.machines[other].members.own, word);
        }
        seen.push(machine);
        members.others_may_decide(&self.slots(&seen), &[])
    }

    /// Those that answer a machine's question, itself too.
    fn asked(&self, machine: char, mut is_lost: impl FnMut() -> bool) -> Vec<char> {
        let mut asked = self.heard_by(machine);
        asked.retain(|_| !is_lost());
        asked.push(machine);
        asked
    }

    /// Those of them that vote.
    fn voters(&self, machine: char, is_lost: impl FnMut() -> bool) -> Vec<char> {
        let mut voters = self.asked(machine, is_lost);
        let sets = &self.machines[&machine].members.ours.sets;
        voters.retain(|voter| self.machines[voter].members.votes_by(sets));
        voters
    }

    fn are_quorum(&self, machine: char, voters: &[char]) -> bool {
        self.machines[&machine].members.is_majority(&self.slots(voters))
    }

    pub(super) fn quorate(&self) -> String {
        let machines = self.machines.keys().copied();
        let is_one = |it: &char| self.are_quorum(*it, &self.voters(*it, || false));
        machines.filter(is_one).collect()
    }

    /// A machine wants a number for a new job.
    pub(super) fn take_number(
        &mut self,
        machine: char,
        is_lost: impl FnMut() -> bool,
    ) -> Option<u32> {
        let number = self.machines[&machine].number + 1;
        let mut voters = self.voters(machine, is_lost);
        voters.retain(|voter| self.machines[voter].number < number);
        for voter in &voters {
            self.machines.get_mut(voter).expect("started").number = number;
        }
        self.are_quorum(machine, &voters).then_some(number)
    }

    /// Who is in a slot, as a machine sees it.
    fn seen_in(&self, machine: char, slot: u32) -> Option<char> {
        let seen = self.asked(machine, || false);
        seen.into_iter().find(|other| self.machines[other].members.own == slot)
    }

    /// A machine tries to run the job that ran elsewhere, after the fence's time. True if it does.
    pub(super) fn take_over(&mut self, machine: char, mut is_lost: impl FnMut() -> bool) -> bool {
        let (run, home) = self.machines[&machine].run;
        let mut voters = self.asked(machine, &mut is_lost);
        let mut known = voters.iter().map(|voter| self.machines[voter].run);
        if known.any(|known| known.0 >= run && known != (run, home)) {
            return false;
        }
        let changes_hands = |of: &char| self.machines[of].members.changes_hands(home);
        // The home itself says that it knows nothing of the job.
        let has_ended = |at_home: char| !self.machines[&at_home].is_running;
        let is_free =
            !changes_hands(&machine) && self.seen_in(machine, home).is_some_and(has_ended);
        let is_down = |of: &char| !changes_hands(of) && self.seen_in(*of, home).is_none();
        voters.retain(|voter| is_free || is_down(voter));
        if !self.are_quorum(machine, &voters) {
            return false;
        }
        let next = (run + 1, self.machines[&machine].members.own);
        let mut voters = self.voters(machine, &mut is_lost);
        voters.retain(|voter| self.machines[voter].run.0 <= run);
        for voter in &voters {
            self.machines.get_mut(voter).expect("started").run = next;
        }
        let is_accepted = self.are_quorum(machine, &voters);
        self.machines.get_mut(&machine).expect("started").is_running |= is_accepted;
        is_accepted
    }

    pub(super) fn running(&self) -> String {
        self.machines.iter().filter(|(_, it)| it.is_running).map(|(machine, _)| machine).collect()
    }

    /// Lets the fence's time pass.
    pub(super) fn fence(&mut self) {
        for machine in self.running().chars() {
            let has_ended = self.fences(machine);
            self.machines.get_mut(&machine).expect("started").is_running &= !has_ended;
        }
    }
}
