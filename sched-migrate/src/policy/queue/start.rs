//! Chooses the next job to start, and its node.
//!
//! There is no central scheduler. Each home plans the starts of all homes from the same reports,
//! and carries out only its own. If two homes take the same CPU nevertheless, the balancer corrects
//! that.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{reserve, Need, CPU};

/// Less CPU time than this is noise.
const NOISE: u64 = CPU / 4;

/// A node that has reported.
#[derive(Clone, Copy, Debug, Default)]
pub struct Node {
    /// Its slot.
    pub slot: u32,
    /// Its CPUs.
    pub cpus: u32,
    /// The CPU time of its processes that belong to no job.
    pub others: u64,
    /// All of its RAM.
    pub total: u64,
    /// The RAM that is available for new work.
    pub available: u64,
    /// Its unused swap space.
    pub swap_free: u64,
    /// Whether it has paused a job, which then comes before any new one.
    pub is_short: bool,
}

/// What a job, queued or not, uses on one node.
#[derive(Clone, Copy, Debug)]
pub struct Use {
    /// The job's number.
    pub job: u32,
    /// Its user.
    pub user: u32,
    /// The node's slot.
    pub node: u32,
    /// Its recent CPU time.
    pub cpu: u64,
    /// Its memory, including what is swapped out.
    pub memory: u64,
}

/// A queued job that has started. It holds a CPU and its expected memory before it uses them.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The job's number.
    pub job: u32,
    /// Its user.
    pub user: u32,
    /// The slot of the node that runs its command.
    pub node: u32,
    /// What it is expected to need.
    pub need: Need,
    /// Whether its memory has stopped growing.
    pub is_settled: bool,
    /// The CPU time that jobs like it leave unused on that node, because they take long to arrive.
    pub idle: u64,
}

impl Claim {
    /// How much of this CPU time counts instead of the CPU that is reserved for the job.
    ///
    /// On another node, only whole CPUs count, and only once it is settled. Its home's work is
    /// no substitute: each node's load is rounded, so a job that counted partly on two nodes could
    /// count on neither, and its CPU would be given away for as long as it runs.
    fn replaced_by(&self, used: &Use) -> u64 {
        match used.node == self.node {
            true => used.cpu,
            false if self.is_settled => whole(used.cpu) * CPU,
            false => 0,
        }
    }
}

/// The jobs of one user that wait on one home. The oldest stands for all of them.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    /// The home's slot.
    pub home: u32,
    /// The user.
    pub user: u32,
    /// How many wait.
    pub count: u32,
    /// When the oldest was submitted.
    pub since_ms: u64,
    /// What it is expected to need.
    pub need: Need,
    /// How many of the user's jobs may be unsettled on one node.
    pub unsettled_max: u32,
    /// The nodes that could run it, as one bit per slot.
    pub nodes: u64,
}

/// What a home knows about the cluster.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// What all jobs use.
    pub uses: Vec<Use>,
    /// The running queued jobs of all homes.
    pub claims: Vec<Claim>,
    /// The waiting jobs of all homes.
    pub lines: Vec<Line>,
}

/// Why a user's oldest job waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// None of the nodes that could run it has reported.
    NoNode,
    /// No CPU is free.
    Cpu,
    /// The nodes with a free CPU lack the memory.
    Memory,
    /// The user's latest jobs are still growing, so their size is unknown.
    Measuring,
    /// There is room, but for a job that comes first.
    Turn,
}

/// The result of [`next`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The home starts a job, adds its claim to the view, and asks again.
    Start {
        /// The user whose oldest job starts.
        user: u32,
        /// The slot of the node that is to run it.
        node: u32,
    },
    /// None of the home's jobs starts. Each of its users is listed with the reason.
    Wait(Vec<(u32, Reason)>),
}

/// Decides the next start of the home in this slot.
///
/// The user with the fewest CPUs comes first. If that user's job lacks memory, the later ones may
/// not use the node that is closest to having it, or small jobs would always keep a large one out.
pub fn next(view: &View, home: u32) -> Next {
    let (mut cluster, mut lines) = (Cluster::new(view), view.lines.clone());
    let (mut waits, mut is_taken) = (Vec::new(), false);
    while lines.iter().any(|it| it.home == home) {
        let rank = |it: &Line| (whole(cluster.cpu_of(it.user)), it.since_ms, it.home);
        let first = lines.iter().enumerate().min_by_key(|(_, it)| rank(it));
        let Some(line) = first.map(|it| it.0).map(|index| lines.swap_remove(index)) else { break };
        match cluster.choose(&line) {
            Ok(node) if line.home == home => return Next::Start { user: line.user, node },
            Ok(node) => {
                cluster.add(node, &line);
                is_taken = true;
                lines.extend((line.count > 1).then(|| Line { count: line.count - 1, ..line }));
            }
            Err(reason) => {
                if line.home == home {
                    let is_behind = is_taken && reason == Reason::Cpu;
                    waits.push((line.user, if is_behind { Reason::Turn } else { reason }));
                }
                if reason == Reason::Memory {
                    is_taken |= cluster.hold_for(&line);
                }
            }
        }
    }
    Next::Wait(waits)
}

/// The CPUs that this much CPU time occupies.
fn whole(cpu: u64) -> u64 {
    cpu.saturating_add(NOISE) / CPU
}

/// A node with what is running and planned there.
#[derive(Default)]
struct Place {
    node: Node,
    /// The CPU time that queued jobs hold, and that of everything else.
    queued_cpu: u64,
    other_cpu: u64,
    /// The part of the former that goes unused while jobs arrive.
    idle_cpu: u64,
    /// The most memory that one of its queued jobs may need.
    largest_need: u64,
    /// The memory that queued jobs have, and what they have yet to take.
    queued_memory: u64,
    promised: Need,
    claims: u32,
    /// By user.
    cpu: BTreeMap<u32, u64>,
    unsettled: BTreeMap<u32, u32>,
    is_held: bool,
}

impl Place {
    /// Negative if it has more queued jobs than CPUs.
    fn free_cpus(&self) -> i64 {
        let [queued, other] =
            [self.queued_cpu.saturating_sub(self.usable_idle_cpu()), self.other_cpu]
                .map(|it| i64::try_from(whole(it)).unwrap_or(0));
        let left = i64::from(self.node.cpus) - queued;
        (left - other).max(left.min(0))
    }

    /// The idle CPU time that further jobs may take. They gain too little to risk swapping, and
    /// long ones that follow short ones look short, and would crowd the node for hours.
    fn usable_idle_cpu(&self) -> u64 {
        let has_ram = self.promised.most.saturating_add(self.largest_need) <= self.room();
        let most = CPU.max(u64::from(self.node.cpus) * CPU / 8);
        if has_ram {
            self.idle_cpu.min(most)
        } else {
            0
        }
    }

    fn cpu_of(&self, user: u32) -> u64 {
        self.cpu.get(&user).copied().unwrap_or(0)
    }

    /// The RAM that queued jobs can still take, including what is promised to them.
    fn room(&self) -> u64 {
        self.node.available.saturating_sub(reserve(self.node.total))
    }

    /// The RAM that it would have without any queued job.
    fn capacity(&self) -> u64 {
        self.room().saturating_add(self.queued_memory)
    }

    /// Whether it could give a job about as much memory as the `largest` node.
    fn is_large(&self, largest: u64) -> bool {
        self.capacity() >= largest - largest / 8
    }

    /// A job that is too large for every node gets one of the largest to itself.
    fn fits(&self, need: Need, largest: u64) -> bool {
        let (room, promised) = (self.room(), self.promised);
        let fits = promised.usual.saturating_add(need.usual) <= room
            && promised.most.saturating_add(need.most) <= room.saturating_add(self.node.swap_free);
        !self.node.is_short && room > 0 && (fits || self.claims == 0 && self.is_large(largest))
    }

    fn claim(&mut self, user: u32, cpu: u64, need: Need, is_settled: bool) {
        self.queued_cpu += cpu;
        *self.cpu.entry(user).or_default() += cpu;
        self.promised.usual = self.promised.usual.saturating_add(need.usual);
        self.promised.most = self.promised.most.saturating_add(need.most);
        self.claims += 1;
        *self.unsettled.entry(user).or_default() += u32::from(!is_settled);
    }
}

struct Cluster {
    places: BTreeMap<u32, Place>,
    /// The CPU time of each user on all nodes.
    cpu: BTreeMap<u32, u64>,
    /// An equal share of all CPUs, among the users who run or wait.
    share: u64,
}

impl Cluster {
    fn new(view: &View) -> Self {
        let place = |it: &Node| Place { node: *it, other_cpu: it.others, ..Place::default() };
        let mut places = BTreeMap::from_iter(view.nodes.iter().map(|it| (it.slot, place(it))));
        // For each queued job, the CPU time that replaces its claim, and its most memory on a node.
        let mut used = BTreeMap::from_iter(view.claims.iter().map(|it| (it.job, (it, 0, 0))));
        for it in &view.uses {
            let Some(place) = places.get_mut(&it.node) else { continue };
            *place.cpu.entry(it.user).or_default() += it.cpu;
            let mut claimed_cpu = 0;
            if let Some((claim, cpu, memory)) = used.get_mut(&it.job) {
                claimed_cpu = claim.replaced_by(it);
                (*cpu, *memory) = (*cpu + claimed_cpu, it.memory.max(*memory));
                place.queued_memory += it.memory;
            }
            place.queued_cpu += claimed_cpu;
            place.other_cpu += it.cpu.saturating_sub(claimed_cpu);
        }
        for it in &view.claims {
            let (cpu, memory) = used.get(&it.job).map_or((0, 0), |it| (it.1, it.2));
            let [usual, most] = [it.need.usual, it.need.most].map(|it| it.saturating_sub(memory));
            if let Some(place) = places.get_mut(&it.node) {
                place.claim(it.user, CPU.saturating_sub(cpu), Need { usual, most }, it.is_settled);
                place.idle_cpu = place.idle_cpu.saturating_add(it.idle);
                place.largest_need = place.largest_need.max(it.need.most);
            }
        }
        let mut cpu = BTreeMap::<u32, u64>::new();
        for (user, used) in places.values().flat_map(|it| &it.cpu) {
            *cpu.entry(*user).or_default() += used;
        }
        cpu.retain(|_, used| *used >= NOISE);
        view.lines.iter().for_each(|it| _ = cpu.entry(it.user).or_default());
        let all: u64 = view.nodes.iter().map(|it| u64::from(it.cpus) * CPU).sum();
        Self { places, share: all / u64::try_from(cpu.len()).unwrap_or(1).max(1), cpu }
    }

    fn cpu_of(&self, user: u32) -> u64 {
        self.cpu.get(&user).copied().unwrap_or(0)
    }

    fn places_for<'a>(&'a self, line: &'a Line) -> impl Iterator<Item = &'a Place> + Clone {
        let is_listed = |slot| line.nodes.checked_shr(slot).is_some_and(|it| it & 1 != 0);
        self.places.values().filter(move |it| is_listed(it.node.slot))
    }

    fn largest_for(&self, line: &Line) -> u64 {
        self.places_for(line).map(Place::capacity).max().unwrap_or(0)
    }

    /// Whether a user may take CPU time from another on this node. The kernel divides a node's
    /// CPUs equally among its users, so the other's jobs only have to go on more slowly.
    fn is_owed(&self, user: u32, place: &Place) -> bool {
        let own = self.cpu_of(user);
        let has_too_much = |(other, cpu): (&u32, &u64)| {
            *other != user && *cpu >= NOISE && self.cpu_of(*other) > self.share + NOISE / 2
        };
        (own < NOISE || own + CPU <= self.share + NOISE)
            && whole(place.cpu_of(user)) < place.node.cpus.into()
            && place.cpu.iter().any(has_too_much)
    }

    fn choose(&self, line: &Line) -> Result<u32, Reason> {
        let (all, largest, user) = (self.places_for(line), self.largest_for(line), line.user);
        // A free CPU is first for the surplus of another node. Otherwise jobs that return home for
        // their files would attract ever more starts.
        let has_free = all.clone().map(Place::free_cpus).sum::<i64>() > 0;
        let is_free = |it: &Place| has_free && it.free_cpus() > 0;
        let with_cpu = all.clone().filter(|it| is_free(it) || self.is_owed(user, it));
        let open = with_cpu.clone().filter(|it| !it.is_held);
        let fitting = open.clone().filter(|it| it.fits(line.need, largest));
        let is_calm = |it: &&Place| it.unsettled.get(&user).is_none_or(|n| *n < line.unsettled_max);
        // A job at home starts sooner, and depends on no other node. In a sweep, however, the home
        // also starts all jobs and serves their files, so it gets its last job last.
        let is_alone = line.count == 1 && self.cpu_of(user) == 0;
        let rank = |it: &&Place| {
            let own_part = (it.cpu_of(user) + CPU) / u64::from(it.node.cpus.max(1));
            let is_home = it.node.slot == line.home;
            let room = it.room().saturating_sub(it.promised.usual);
            let free = (2 * it.free_cpus() - i64::from(is_home)).max(0);
            (
                is_alone && is_home && (is_free(it) || !has_free),
                free,
                core::cmp::Reverse(own_part),
                room,
            )
        };
        if let Some(best) = fitting.clone().filter(is_calm).max_by_key(rank) {
            return Ok(best.node.slot);
        }
        let steps = [
            (all.clone().count(), Reason::NoNode),
            (with_cpu.count(), Reason::Cpu),
            (open.count(), Reason::Turn),
            (fitting.count(), Reason::Memory),
        ];
        Err(steps.into_iter().find(|it| it.0 == 0).map_or(Reason::Measuring, |it| it.1))
    }

    /// Counts the start that another home is about to make.
    fn add(&mut self, node: u32, line: &Line) {
        *self.cpu.entry(line.user).or_default() += CPU;
        if let Some(place) = self.places.get_mut(&node) {
            place.claim(line.user, CPU, line.need, false);
        }
    }

    /// Keeps a node for a job that lacks memory. Returns whether there was one.
    fn hold_for(&mut self, line: &Line) -> bool {
        let largest = self.largest_for(line);
        let could_fit = |it: &&Place| it.capacity() >= line.need.most || it.is_large(largest);
        let candidates = self.places_for(line).filter(|it| !it.is_held).filter(could_fit);
        let best = candidates.max_by_key(|it| it.room().saturating_sub(it.promised.usual));
        let slot = best.map(|it| it.node.slot);
        slot.and_then(|it| self.places.get_mut(&it)).map(|it| it.is_held = true).is_some()
    }
}
