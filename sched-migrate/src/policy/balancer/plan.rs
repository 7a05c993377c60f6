//! Decides for each unit whether it leaves, and which peers to probe.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;

use netproto::time::{Duration, Instant};

use super::crowd::{largest, Crowd, Effect};
use super::engine::Balancer;
use super::fixed::{rounded_up, scale, sum, whole_threads, ONE};
use super::pace::{FAST, SLOW};
use super::peers::is_in;
use super::rating::{rate, Rating, FILE_BOUND, RISK, SLACK};
use super::units::Unit;
use super::window::{DEPARTURES_MIN, GROWTH};
use super::{Capacity, Cause, Claim, Decision, Figures, History, Move, NodeId, Request};
use super::{Stay, UserId, Users, Verdict};

/// The random peers that are probed for each unit.
const PROBES_PER_UNIT: usize = 2;
/// The peers that are probed at once while many units leave.
const SEARCH_PROBES: usize = (1 + GROWTH) * PROBES_PER_UNIT;
/// A unit's earlier moves may have cost its age divided by this.
const AGE_PER_COST: u64 = 10;
/// From this share of its time spent waiting for swapped pages, a unit thrashes.
pub(super) const THRASHING: u64 = ONE / 5;

/// A unit that is leaving.
#[derive(Debug)]
pub(super) struct Departure {
    pub(super) order: Move,
    pub(super) stage: Stage,
    /// The positions of its members among the current units.
    pub(super) members: Range<usize>,
    pub(super) user: UserId,
    pub(super) demand: u64,
    /// Whether it has a place that the window has gained by growing.
    pub(super) is_extra: bool,
}

impl Departure {
    /// Whether it leaves for lack of memory, or at least doubles what is `available`.
    pub(super) fn frees_memory(&self, available: u64) -> bool {
        self.order.cause == Cause::Memory || self.order.figures.bytes > available
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The request with this ID was sent at this time.
    Reserving(u64, Instant),
    Moving,
    /// It has left, but the last sample still counts it.
    Gone,
}

/// The peers whose capacity the units want to know.
#[derive(Default)]
struct Wanted {
    named: BTreeSet<NodeId>,
    random: usize,
    /// The nodes that suit at least one of the units for which random ones are probed.
    suitable: u64,
}

impl Balancer {
    /// Rates all units, and reserves room for those that should leave.
    pub(super) fn plan(&mut self, now: Instant) {
        self.peers.expire(now);
        self.age_units(now);
        let units = core::mem::take(&mut self.units);
        // Small subtrees go first so that a job spreads, and old ones because they last longest.
        let mut order: Vec<&Unit> = units.iter().filter(|unit| unit.is_separable()).collect();
        order.sort_by_key(|it| {
            (it.swap_wait < THRASHING, it.members.len(), Reverse(it.history.age_ms))
        });
        let mut wanted = Wanted::default();
        self.decisions.clear();
        (self.window.holds_back, self.sought) = (false, 0);
        for unit in order {
            let decision = self.decide(now, unit, &mut wanted);
            self.decisions.insert(unit.id, decision);
        }
        for unit in units.iter().filter(|unit| !unit.is_separable()) {
            let root = units.get(unit.root).and_then(|root| self.decisions.get(&root.id));
            if let Some(decision) = root.copied() {
                self.decisions.insert(unit.id, decision);
            }
        }
        self.units = units;
        self.probe(now, wanted);
    }

    fn decide(&mut self, now: Instant, unit: &Unit, wanted: &mut Wanted) -> Decision {
        let overlapping = self.departures.iter().find(|it| unit.overlaps(&it.members));
        if let Some(it) = overlapping.filter(|it| it.members.contains(&unit.members.start)) {
            let Move { unit, cause, figures, .. } = it.order;
            return Decision { unit, verdict: Verdict::Moves(cause), figures };
        }
        let claim = self.claim(now, unit);
        let abroad = self.rate_best_case(&claim, None);
        let at_home = unit.is_guest.then(|| self.rate_best_case(&claim, Some(unit.home)));
        let best_case = at_home.unwrap_or(abroad);
        let stays =
            |stay, figures| Decision { unit: unit.id, verdict: Verdict::Stays(stay), figures };

        // Recalls only lead home, so they cannot repeat without a move that the budget allows. A
        // launcher is young when it leaves, and its tasks share the CPUs of one node until it is
        // back, so they would take minutes to pay for its first move.
        let is_over_budget = !claim.cause.is_recall()
            && claim.history.spent_ms > claim.history.age_ms / AGE_PER_COST;
        let obstacle = (self.is_paused.then_some(Stay::Paused))
            .or(unit.obstacle)
            .or((unit.is_queued && claim.cause == Cause::Cpu).then_some(Stay::Pinned))
            .or(overlapping.map(|_| Stay::Scattered))
            .or(best_case.objection)
            .or(self.peers.are_all_in(unit.barred).then_some(Stay::OtherCpu))
            .or(is_over_budget.then_some(Stay::MovedOften))
            .or(self.siblings.must_stay(now, unit.group).then_some(Stay::NeedsHome));
        let unrated = figures(unit, &claim, None, best_case);
        if let Some(stay) = obstacle {
            return stays(stay, unrated);
        }
        if !self.has_place_for(&claim) {
            return self.hold_back(unit, unrated);
        }

        let holder = claim.holder.map(|(node, _)| node).filter(|_| claim.cause == Cause::Memory);
        let holder = holder.filter(|node| self.peers.may_host(*node) && !is_in(unit.barred, *node));
        let has_holder_answered = self.peers.answers().any(|(node, _)| Some(node) == holder);
        // The holder gets three rounds of probes to answer before another peer is taken.
        let awaits_holder = holder.is_some() && !has_holder_answered && self.probe_pause < SLOW;
        let choice = self.choose(unit, &claim, holder).filter(|_| !awaits_holder);
        let (stay, figures) = match choice {
            None if self.peers.has_probes() => (Stay::Waiting, unrated),
            None => (Stay::NoPeer, unrated),
            Some((node, claim, rating)) => {
                let figures = figures(unit, &claim, Some(node), rating);
                match rating.objection {
                    Some(stay) => (stay, figures),
                    None if self.is_early(now, &claim, rating) => (Stay::Waiting, figures),
                    None if self.must_queue(now, node, rating) => {
                        return self.hold_back(unit, figures);
                    }
                    None => return self.depart(now, unit, node, claim, figures),
                }
            }
        };
        if wanted.named.len() < DEPARTURES_MIN * PROBES_PER_UNIT {
            let may_return = unit.is_guest && !is_in(unit.barred, unit.home);
            wanted.named.extend(holder.into_iter().chain(may_return.then_some(unit.home)));
        }
        if abroad.objection.is_none() {
            wanted.random += 1;
            wanted.suitable |= !unit.barred;
        }
        stays(stay, figures)
    }

    /// The departures that occupy a place of the window.
    pub(super) fn under_way(&self) -> impl Iterator<Item = &Departure> {
        self.departures.iter().filter(|it| it.stage != Stage::Gone)
    }

    /// Memory follows a unit after its move, so a quick move says nothing about the link. The
    /// places beyond the initial ones are therefore limited to what it carries in a second.
    fn has_place_for(&self, claim: &Claim) -> bool {
        let bytes = sum(self.departures.iter().map(|it| it.order.figures.bytes));
        let is_light = sum([bytes, claim.bytes]) <= self.config.bandwidth;
        self.departures.len() < DEPARTURES_MIN
            || is_light && self.under_way().count() < self.window.limit()
    }

    /// Whether the target is busy receiving, or has no free CPU while better ones may yet answer.
    fn must_queue(&self, now: Instant, to: NodeId, rating: Rating) -> bool {
        let is_searching = now < self.search_ends && self.peers.has_probes();
        is_searching && rating.slowdown > ONE
            || self.under_way().filter(|it| it.order.to == to).count() >= DEPARTURES_MIN
    }

    fn hold_back(&mut self, unit: &Unit, figures: Figures) -> Decision {
        self.window.holds_back = true;
        self.sought |= !unit.barred;
        Decision { unit: unit.id, verdict: Verdict::Stays(Stay::Waiting), figures }
    }

    /// Probes further peers for the places that a quick move has freed and added. Otherwise the
    /// units would pile up on the few peers that have answered.
    pub(super) fn search(&mut self, now: Instant) {
        for node in self.peers.draw_unknown(SEARCH_PROBES, !self.sought) {
            let id = self.send(node, Request::Probe);
            self.peers.probe_sent(now, node, id);
            self.search_ends = now.after(FAST);
        }
    }

    /// Whether a return that gains little but safety should wait. A home is also free between two
    /// tasks of a batch, and just before the guest finishes the last one.
    fn is_early(&self, now: Instant, claim: &Claim, rating: Rating) -> bool {
        claim.cause == Cause::Home
            && rating.gain.unsigned_abs() <= scale(claim.weight, 2 * RISK, ONE)
            && self.peers.free_for(now, claim.home) < self.config.warm_up().times(5)
    }

    /// A low estimate of the demand without the departures.
    fn staying(&self, now: Instant) -> u64 {
        // The threads that send a large unit's memory after it are no lasting load.
        let is_settled = now >= self.memory_settled;
        let demand = self.load.low().min(if is_settled { u64::MAX } else { self.load.measured });
        let leaving = self.departures.iter().map(|it| it.demand);
        let staying = demand.saturating_sub(sum(leaving.clone().map(whole_threads)));
        // Frozen units are not runnable, so with many of them that difference is far too low.
        let measured = self.load.measured_without(sum(leaving));
        staying.max(if self.window.has_grown() { measured } else { 0 })
    }

    /// While many units leave, the others get ever more CPU time, and their ages can double between
    /// two samples. This counts their share since the last plan.
    fn age_units(&mut self, now: Instant) {
        let elapsed = now.since(core::mem::replace(&mut self.planned, now));
        if self.window.has_grown() {
            let leaving = sum(self.departures.iter().map(|it| rounded_up(it.demand)));
            let rivals = self.load.active_without(leaving).max(self.staying(now));
            let cpus = u64::from(self.capacity().cpus) * ONE;
            let share = Duration::from_ns(scale(elapsed.as_ns(), cpus, rivals.max(cpus)));
            self.unsampled = self.unsampled.plus(share).min(FAST);
        }
    }

    /// What a unit does to the threads that stay here.
    fn effect(&self, now: Instant, unit: &Unit, cpus: u32) -> Effect {
        let gone = self.departures.iter().map(|it| (it.user, it.demand));
        let gone = gone.chain([(unit.user, unit.demand)]);
        let effect = |cpus, demand, users: &BTreeMap<UserId, u64>| {
            let users = largest(users.iter().map(|(&user, demand)| {
                let own = gone.clone().filter(|it| it.0 == user).map(|it| it.1);
                (user, demand.saturating_sub(sum(own)))
            }));
            Crowd { cpus, demand, users }.effect(unit.user, unit.demand)
        };
        let others = self.staying(now).saturating_sub(unit.demand);
        let all = effect(cpus, others, &self.load.users);
        // A confined unit also competes with its like for the lowest CPUs.
        let rivals = self.load.confined.saturating_sub(sum(gone.clone().map(|it| it.1)));
        let like = effect(cpus.min(unit.cpus_max), rivals.min(others), &self.load.confined_users);
        Effect {
            stretch: all.stretch.max(like.stretch),
            burden: all.burden.max(like.burden),
            surplus: if like.stretch > all.stretch { like.surplus } else { all.surplus },
        }
    }

    /// Describes a unit and what its departure would save here.
    fn claim(&self, now: Instant, unit: &Unit) -> Claim {
        let (here, is_settled) = (self.capacity(), now >= self.memory_settled);
        let Effect { stretch, burden: relief, surplus } = self.effect(now, unit, here.cpus);
        let queueing = sum([relief, scale(unit.weight, stretch - ONE, ONE)]);
        let queueing = queueing.saturating_add_signed(surplus.max(0));

        // Waiting for pages is no reason to move if they can come back, or soon can.
        let makes_room = self.departures.iter().any(|it| it.frees_memory(here.available));
        let is_short = unit.swapped.max(self.missed) > here.available && !makes_room && is_settled;
        let thrashes = is_short && unit.swap_wait >= THRASHING;
        let swap_wait = if thrashes { unit.per_cpu_second(unit.swap_wait) } else { 0 };

        let bytes = sum([unit.resident, unit.swapped]);
        let cost = self.cost.of(bytes);
        // Any program waits for its home while it starts or has just arrived. That counts only when
        // it goes on, or has cost more than going there and back would.
        let warm_up = self.config.warm_up();
        let has_waited = unit.file_excess > cost.times(2).max(warm_up);
        let is_new = now.since(unit.first_seen) < warm_up.times(3);
        let warms_up = unit.is_guest && is_new && !has_waited;
        let shared = self.siblings.measurement(now, unit.group);
        let file_wait =
            if warms_up { 0 } else { unit.file_wait(self.config.round_trip, is_new, shared) };
        let is_file_bound = has_waited && file_wait >= FILE_BOUND;
        let (home_wait, risk) = if unit.is_guest { (file_wait, RISK) } else { (0, 0) };
        let unsampled_ms = scale(self.unsampled.as_ms(), unit.demand.min(ONE), ONE);
        let history = History { age_ms: sum([unit.history.age_ms, unsampled_ms]), ..unit.history };
        let measured = History { file_wait, io_rate: unit.io_rate(), ..history };
        let cause = if thrashes { Cause::Memory } else { Cause::Cpu };
        // A guest that mostly sleeps gains nothing but safety, and returns when its home is free.
        let sleeps = unit.is_guest && unit.weight < ONE / 3;
        let (weight, slowdown) =
            if sleeps { (ONE, ONE) } else { (unit.weight, sum([stretch, swap_wait, home_wait])) };
        Claim {
            unit: unit.id,
            home: unit.home,
            user: unit.user,
            cause: recall(unit, &here, is_file_bound, thrashes).unwrap_or(cause),
            weight,
            cpus: unit.threads.min(here.cpus).min(unit.cpus_max),
            cpus_max: unit.cpus_max,
            slowdown,
            relief: sum([relief, scale(weight, risk, ONE)]),
            surplus,
            margin: queueing / 8 + queueing.min(unit.weight) / 2,
            file_wait,
            bytes,
            holder: unit.holder,
            cost_ms: cost.as_ms(),
            speed: if sleeps { 0 } else { here.speed },
            compatibility: here.compatibility,
            history: if unit.is_guest { measured } else { history },
        }
    }

    /// Rates a move to an idle node. If even that does not pay, nobody needs to be asked.
    fn rate_best_case(&self, claim: &Claim, node: Option<NodeId>) -> Rating {
        let idle = Capacity {
            cpus: u32::MAX,
            demand: 0,
            users: Users::default(),
            available: u64::MAX,
            speed: self.peers.best_speed(claim.speed),
            takes_guests: true,
            compatibility: claim.compatibility,
        };
        let cost_ms = self.cost.of(claim.bytes_for(claim.holder.map(|(node, _)| node))).as_ms();
        rate(&Claim { cost_ms, cpus_max: u32::MAX, ..*claim }, node, &idle)
    }

    /// Finds the best of the peers that have answered, even if it is not good enough.
    fn choose(
        &self,
        unit: &Unit,
        claim: &Claim,
        holder: Option<NodeId>,
    ) -> Option<(NodeId, Claim, Rating)> {
        let usable =
            self.peers.answers().filter(|(to, _)| *to == unit.home || self.peers.may_host(*to));
        let usable = usable.filter(|(to, _)| !is_in(unit.barred, *to));
        let rated = usable.map(|(to, mut capacity)| {
            // The answer does not include the reservations that are on their way to the peer.
            for it in self.departures.iter().filter(|it| it.order.to == to) {
                if matches!(it.stage, Stage::Reserving(..)) {
                    let figures = &it.order.figures;
                    let bytes = figures.bytes.saturating_sub(figures.bytes_there);
                    let weight = whole_threads(figures.weight);
                    capacity.demand = sum([capacity.demand, weight]);
                    capacity.users = largest(capacity.users.into_iter().chain([(it.user, weight)]));
                    capacity.available = capacity.available.saturating_sub(bytes);
                }
            }
            let returns = to == unit.home && claim.cause == Cause::Cpu;
            let cause = if returns { Cause::Home } else { claim.cause };
            let cost_ms = self.cost.of(claim.bytes_for(Some(to))).as_ms();
            let claim = Claim { cause, cost_ms, ..*claim };
            let rating = rate(&claim, Some(to), &capacity);
            (to, claim, rating)
        });
        rated.max_by_key(|(to, _, rating)| {
            let (is_good, is_open) =
                (rating.objection.is_none(), rating.objection != Some(Stay::NoPeer));
            (is_good, is_open, Some(*to) != unit.avoid, Some(*to) == holder, rating.gain)
        })
    }

    fn depart(
        &mut self,
        now: Instant,
        unit: &Unit,
        to: NodeId,
        claim: Claim,
        figures: Figures,
    ) -> Decision {
        let id = self.send(to, Request::Reserve(claim));
        let is_extra = self.under_way().count() >= DEPARTURES_MIN;
        self.departures.push(Departure {
            order: Move { unit: unit.id, to, cause: claim.cause, figures },
            stage: Stage::Reserving(id, now),
            members: unit.members.clone(),
            user: unit.user,
            demand: unit.demand,
            is_extra,
        });
        Decision { unit: unit.id, verdict: Verdict::Moves(claim.cause), figures }
    }

    /// Sends a round of probes if one is due. While rounds lead to no move, they become smaller
    /// and less frequent, so that a cluster that is busy everywhere exchanges few messages.
    fn probe(&mut self, now: Instant, wanted: Wanted) {
        if wanted.named.is_empty() && wanted.random == 0 {
            self.probe_pause = Duration::ZERO;
            return;
        }
        if now < self.next_probe {
            return;
        }
        let units = wanted.random.min(if self.probe_pause < SLOW { DEPARTURES_MIN } else { 1 });
        self.probe_pause = self.probe_pause.times(2).clamp(FAST, SLOW);
        // Samples come at slightly irregular times, and the one that is meant must not miss it.
        self.next_probe = now.after(self.probe_pause.minus(FAST.over(4)));
        // After many moves, most peers are known to have been filled.
        let random = match self.window.has_grown() && units > 0 {
            true => self.peers.draw_unknown(SEARCH_PROBES, !wanted.suitable),
            false => self.peers.draw(units * PROBES_PER_UNIT, !wanted.suitable),
        };
        for node in wanted.named.into_iter().chain(random) {
            if self.peers.is_live(node) && !self.peers.is_probed(node) {
                let id = self.send(node, Request::Probe);
                self.peers.probe_sent(now, node, id);
            }
        }
    }
}

/// Why a guest must go home regardless of the load there.
fn recall(unit: &Unit, here: &Capacity, is_file_bound: bool, thrashes: bool) -> Option<Cause> {
    let has_grown = unit.arrival_weight.is_none_or(|weight| unit.demand > sum([weight, ONE / 2]));
    let exceeds_node = unit.demand > u64::from(here.cpus) * ONE + 2 * SLACK;
    if !unit.is_guest {
        None
    } else if !here.takes_guests {
        Some(Cause::Owner)
    } else if thrashes {
        None
    } else if is_file_bound {
        Some(Cause::Files)
    } else {
        (unit.is_divisible() && has_grown && exceeds_node).then_some(Cause::Split)
    }
}

fn figures(unit: &Unit, claim: &Claim, peer: Option<NodeId>, rating: Rating) -> Figures {
    Figures {
        peer,
        weight: claim.weight,
        slowdown_here: claim.slowdown,
        slowdown_there: rating.slowdown,
        gain: rating.gain,
        age_ms: claim.history.age_ms,
        cost_ms: claim.cost_ms,
        spent_ms: claim.history.spent_ms,
        io_rate: unit.io_rate(),
        file_wait: claim.file_wait,
        swap_wait: unit.swap_wait,
        bytes: claim.bytes,
        bytes_there: claim.held_by(peer),
    }
}
