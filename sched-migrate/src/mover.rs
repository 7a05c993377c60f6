//! The state machines of all migrations in which a node takes part.
//!
//! Drive it like this: give it one input (a `handle_*` method, a command, or a completion of what
//! an effect asked for), then take effects with [`Mover::poll_effect`] until there are none, and
//! perform them in their order; then arm a timer for [`Mover::poll_timeout`]. Times must not go
//! backwards. Messages of the node to itself never become effects.

mod departure;
mod input;
mod offer;
mod peer;
mod state;

use netproto::id::{AttemptId, Epoch, GlobalPid, RequestId, Slot};
use netproto::time::Instant;

pub use self::departure::{Departures, Purpose};
use crate::directory::Directory;
use crate::effect::{Effect, Effects};
use crate::failure::Failure;
use crate::source::{Source, Start, Work};
use crate::table::Table;
use crate::target::Target;
use crate::timing::Timing;

/// How many attempts that were aborted before their image came are remembered.
const ABORTED_LEN: usize = 16;

/// The settings of a [`Mover`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// This node.
    pub own: Slot,
    /// The most concurrent outgoing migrations.
    pub sources_max: usize,
    /// The most concurrent incoming migrations.
    pub targets_max: usize,
    /// The timeouts.
    pub timing: Timing,
    /// The initial attempt number and epoch, below 2^55. It must differ in each incarnation,
    /// because peers may remember the numbers of an earlier one.
    pub numbers_from: u64,
}

/// The node's admission policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    /// Only processes that return to their origin or home are admitted.
    pub cordoned: bool,
    /// How many bodies the node has at most.
    pub bodies_max: usize,
}

impl Admission {
    /// Admits every process.
    pub const OPEN: Self = Self { cordoned: false, bodies_max: usize::MAX };
}

/// A process to be moved or placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// Comes back in the report.
    pub request: RequestId,
    /// The process, which runs here, or is about to execute here.
    pub process: GlobalPid,
    /// The kind of migration.
    pub work: Work,
    /// Decides whether a node that is going down still makes the move.
    pub purpose: Purpose,
    /// Where it is to go.
    pub target: Slot,
    /// Whether its memory of the last move is still being fetched: then [`Mover::fetched`] starts
    /// the move.
    pub fetching: bool,
    /// The node freezes a running process at [`Effect::Prepare`] already. There is only one
    /// preparation then.
    pub freezes_first: bool,
    /// Whether progress extends the timeouts. A move that nobody needs should rather fail than
    /// hold a process for long.
    pub is_patient: bool,
    /// About how many private pages its tree has, which extends the timeouts.
    pub pages: u64,
    /// At most how many of them the target copies during the freeze, which extends that further.
    pub copied: u64,
    /// About how many threads its tree has, which also extends the timeouts.
    pub threads: u64,
    /// About how many descriptors its tree has, which extends the time for a preparation.
    pub descriptors: u64,
}

/// Where a process's signals and reports go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// It runs here and its origin is here.
    Here,
    /// Its body is here, at this epoch; its origin is there.
    Body {
        /// The origin.
        origin: Slot,
        /// The body's epoch.
        epoch: Epoch,
    },
    /// Its origin is here, its body is there.
    Away {
        /// Where the body is.
        slot: Slot,
        /// The body's epoch.
        epoch: Epoch,
    },
}

/// The migration statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Requests that were started.
    pub started: u64,
    /// Offers of other nodes.
    pub offered: u64,
    /// Offers that were refused at once.
    pub offers_refused: u64,
    /// Of these: the node is cordoned.
    pub refused_cordoned: u64,
    /// Of these: there was no room or no memory.
    pub refused_full: u64,
    /// Of these: module or kernel differ.
    pub refused_version: u64,
    /// Processes that have resumed here.
    pub released: u64,
    /// Processes that left.
    pub left: u64,
    /// Requests that ended with the process where it was.
    pub stayed: u64,
    /// Compare-and-swaps that this node's directory granted.
    pub swaps_won: u64,
    /// Compare-and-swaps that it refused.
    pub swaps_lost: u64,
    /// Processes that this node got back from the origin after FINAL.
    pub reclaimed: u64,
    /// Processes that the origin had given away when this node asked.
    pub reclaim_lost: u64,
    /// Images that arrived after their ABORT.
    pub aborted_early: u64,
    /// Messages about an unknown attempt or process.
    pub stale: u64,
}

#[derive(Debug, Clone, Copy)]
struct Body {
    origin: Slot,
    epoch: Epoch,
}

/// The state machines of all migrations in which a node takes part.
#[derive(Debug)]
pub struct Mover {
    config: Config,
    admission: Admission,
    departures: Departures,
    now: Instant,
    peers_up: u64,
    /// The peers that are up, but run an incompatible module.
    peers_incompatible: u64,
    attempts: u64,
    directory: Directory,
    bodies: Table<GlobalPid, Body>,
    sources: Table<GlobalPid, Source>,
    targets: Table<AttemptId, Target>,
    aborted: [Option<AttemptId>; ABORTED_LEN],
    aborted_next: usize,
    effects: Effects,
    stats: Stats,
}

impl Mover {
    /// A node without processes, on which all other nodes are down.
    pub const fn new(config: Config) -> Self {
        Self {
            admission: Admission::OPEN,
            departures: Departures::Open,
            now: Instant::ZERO,
            peers_up: 0,
            peers_incompatible: 0,
            attempts: config.numbers_from,
            directory: Directory::new(config.numbers_from),
            bodies: Table::new(),
            sources: Table::new(),
            targets: Table::new(),
            aborted: [None; ABORTED_LEN],
            aborted_next: 0,
            effects: Effects::new(config.own),
            stats: Stats {
                started: 0,
                offered: 0,
                offers_refused: 0,
                refused_cordoned: 0,
                refused_full: 0,
                refused_version: 0,
                released: 0,
                left: 0,
                stayed: 0,
                swaps_won: 0,
                swaps_lost: 0,
                reclaimed: 0,
                reclaim_lost: 0,
                aborted_early: 0,
                stale: 0,
            },
            config,
        }
    }

    /// Starts to move or place a process. On `Err` nothing was disturbed; on `Ok` a
    /// [`Effect::Report`] ends it.
    pub fn start(&mut self, now: Instant, request: Request) -> Result<AttemptId, Failure> {
        self.now = now;
        let process = request.process;
        if request.target == self.config.own {
            return Err(Failure::SameNode);
        }
        if self.peers_up & mask(request.target) == 0 {
            return Err(Failure::TargetDown);
        }
        if self.peers_incompatible & mask(request.target) != 0 {
            return Err(Failure::Version);
        }
        let being_moved = self.targets.iter().any(|(_, target)| target.offer().process == process);
        if being_moved || self.sources.get(process).is_some() {
            return Err(Failure::BeingMoved);
        }
        let is_to_origin = self.bodies.get(process).is_some_and(|it| it.origin == request.target);
        if !self.departures.allows(request.purpose, is_to_origin) {
            return Err(Failure::Aborted);
        }
        if self.sources.len() >= self.config.sources_max {
            return Err(Failure::TooMany);
        }
        let no_memory = |_| Failure::NoMemory;
        self.reserve_effects().map_err(no_memory)?;
        self.sources.reserve(1).map_err(no_memory)?;
        let (origin, epoch) = self.origin_and_epoch(process)?;
        let Request { purpose, pages, copied, threads, descriptors, .. } = request;
        let Request { request, work, target, fetching, freezes_first, is_patient, .. } = request;
        let start = Start {
            request,
            process,
            work,
            purpose,
            target,
            origin,
            epoch,
            freezes_first,
            is_patient,
            pages,
            copied,
            threads,
            descriptors,
        };
        let attempt = self.next_attempt();
        let source = Source::new(start, attempt, now);
        self.sources.insert(process, source).map_err(no_memory)?;
        self.stats.started += 1;
        self.with_source(process, |source, cx| source.begin(fetching, cx));
        self.pump();
        Ok(attempt)
    }

    /// The next thing to do.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop()
    }

    /// When [`Mover::handle_timeout`] is to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let sources = self.sources.iter().filter_map(|(_, source)| source.deadline());
        let targets = self.targets.iter().filter_map(|(_, target)| target.deadline());
        sources.chain(targets).min()
    }

    /// Sets the admission policy. Migrations in progress are not affected.
    pub fn set_admission(&mut self, gate: Admission) {
        self.admission = gate;
    }

    /// The node's admission policy.
    pub const fn admission(&self) -> Admission {
        self.admission
    }

    /// The migration statistics.
    pub const fn stats(&self) -> &Stats {
        &self.stats
    }
}

/// The bit of a slot in a set of slots.
fn mask(slot: Slot) -> u64 {
    1 << slot.get()
}
