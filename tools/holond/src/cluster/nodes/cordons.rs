//! The cordon state of each node.
//!
//! Every update has a revision and the highest one wins, so a stale update from a node that was
//! offline cannot bring an old cordon back.

use crate::cluster::table::store::{self, STATE_DIR};
use crate::cluster::Cluster;
use crate::kernel::Device;
use crate::rpc::request;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use sched_migrate::Departures;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

/// Stores this node's own cordon state, because all other nodes may be off when it starts.
const FILE: &str = "cordon.json";
/// An update that cordons or uncordons a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CordonUpdate {
    /// Increases with each update for the node.
    pub(crate) revision: u64,
    /// Why the node is cordoned; `None` lifts the cordon. Of two updates with the same revision,
    /// the cordon wins.
    pub(crate) reason: Option<String>,
    /// The cordon is only for a shutdown, and the node's next daemon lifts it.
    #[serde(default)]
    pub(crate) is_passing: bool,
    /// The node is going to sleep with its jobs. A passing cordon ends when it wakes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_asleep: bool,
}

impl CordonUpdate {
    fn lasting(revision: u64, reason: Option<String>) -> Self {
        Self { revision, reason, is_passing: false, is_asleep: false }
    }

    /// The update that ends this sleep, and its cordon unless that is an administrator's. It loses
    /// to a cordon that was set since, even if this node has not heard of it yet.
    pub(crate) fn woken(&self) -> Self {
        let reason = self.reason.clone().filter(|_| !self.is_passing);
        Self::lasting(self.revision.saturating_add(1), reason)
    }
}

/// Cordons or uncordons a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetCordon {
    pub(crate) slot: u32,
    pub(crate) update: CordonUpdate,
}
request!(SetCordon => ());

/// The latest update for each slot, including those that lifted a cordon.
#[derive(Debug, Default)]
pub(crate) struct Cordons(BTreeMap<u32, CordonUpdate>);

impl Cordons {
    /// Whether a node is cordoned.
    pub(crate) fn has(&self, slot: u32) -> bool {
        self.why(slot).is_some()
    }

    /// Why a node is cordoned, if it is.
    pub(crate) fn why(&self, slot: u32) -> Option<&String> {
        self.0.get(&slot)?.reason.as_ref()
    }

    /// Whether an administrator has drained a node, as opposed to a cordon for a shutdown.
    pub(crate) fn is_drained(&self, slot: u32) -> bool {
        self.0.get(&slot).is_some_and(|update| update.reason.is_some() && !update.is_passing)
    }

    /// Creates the next update for a node. The revision is based on the clock, because a daemon
    /// that has just started may not have received the previous update.
    pub(crate) fn next(&self, slot: u32, reason: Option<String>) -> CordonUpdate {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let known = self.0.get(&slot).map_or(0, |update| update.revision);
        CordonUpdate::lasting(now.as_secs().max(known + 1), reason)
    }

    /// The cordon for a node that is going to sleep, unless it is shutting down. A node that an
    /// administrator has drained remains so.
    pub(crate) fn for_sleep(&self, slot: u32, reason: &str) -> Option<CordonUpdate> {
        let (known, is_passing) = (self.why(slot), !self.is_drained(slot));
        let update = self.next(slot, Some(known.cloned().unwrap_or_else(|| reason.into())));
        let update = CordonUpdate { is_passing, is_asleep: true, ..update };
        (known.is_none() || !is_passing).then_some(update)
    }

    /// The update that ends the sleep of a node, if it sleeps.
    pub(crate) fn for_waking(&self, slot: u32) -> Option<CordonUpdate> {
        self.0.get(&slot).filter(|update| update.is_asleep).map(CordonUpdate::woken)
    }

    /// Whether a node has announced its sleep, and not its waking.
    pub(crate) fn is_asleep(&self, slot: u32) -> bool {
        self.0.get(&slot).is_some_and(|update| update.is_asleep)
    }

    /// Whether an update is newer than the known one.
    pub(crate) fn is_news(&self, slot: u32, update: &CordonUpdate) -> bool {
        self.0.get(&slot).is_none_or(|known| known < update)
    }

    /// Corrects an update about this node. A shutdown cordon that this daemon does not know comes
    /// from an earlier one and is over, so the administrator's previous setting applies again.
    /// The same holds for a sleep. Returns `None` if the update is valid.
    pub(crate) fn answer(&self, slot: u32, update: &CordonUpdate) -> Option<CordonUpdate> {
        if update.is_asleep && !update.is_passing {
            return self.is_news(slot, update).then(|| update.woken());
        }
        let is_over = update.is_passing && self.is_news(slot, update);
        let revision = update.revision.saturating_add(1);
        // Skip revision 0, which came from the module and may be the expired cordon itself.
        let known = self.0.get(&slot).filter(|known| known.revision != 0 && !known.is_passing);
        let reason = known.and_then(|known| known.reason.clone());
        is_over.then_some(CordonUpdate::lasting(revision, reason))
    }

    /// Merges an update. Returns true if it changes whether or why the node is cordoned.
    pub(crate) fn hear(&mut self, slot: u32, update: CordonUpdate) -> bool {
        if !self.is_news(slot, &update) {
            return false;
        }
        let changes = self.why(slot) != update.reason.as_ref();
        self.0.insert(slot, update);
        changes
    }

    /// The latest update for each node.
    pub(crate) fn updates(&self) -> Vec<(u32, CordonUpdate)> {
        self.0.iter().map(|(slot, update)| (*slot, update.clone())).collect()
    }
}

/// Stores this node's cordon state for its next daemon.
pub(crate) fn keep(update: &CordonUpdate) -> io::Result<()> {
    store::put(Path::new(STATE_DIR), FILE, &serde_json::to_vec(update)?)
}

/// Loads the cordon state that an earlier daemon stored.
pub(crate) fn kept() -> Option<CordonUpdate> {
    let bytes = fs::read(Path::new(STATE_DIR).join(FILE)).ok()?;
    let update = serde_json::from_slice(&bytes);
    update
        .inspect_err(|error| {
            log::error!(
                "cannot parse {STATE_DIR}/{FILE}: {error}; drain this node again if it should be \
         cordoned"
            )
        })
        .ok()
}

/// Handles a cordon update, and corrects it if it is a stale one about this node.
pub(crate) fn receive(cluster: &Arc<Cluster>, slot: u32, update: CordonUpdate) {
    let is_own = slot == cluster.node.own();
    let answer = is_own.then(|| cluster.state().cordons.answer(slot, &update)).flatten();
    if let Some(answer) = &answer {
        cluster.broadcast(SetCordon { slot, update: answer.clone() });
    }
    apply(cluster, slot, answer.unwrap_or(update));
}

/// Applies a cordon update. One about this node is stored and passed to the module.
pub(crate) fn apply(cluster: &Arc<Cluster>, slot: u32, update: CordonUpdate) {
    apply_with(cluster, slot, update, &keep);
}

fn apply_with(
    cluster: &Arc<Cluster>,
    slot: u32,
    update: CordonUpdate,
    keep: &dyn Fn(&CordonUpdate) -> io::Result<()>,
) {
    let is_own = slot == cluster.node.own();
    // The same update can arrive from several nodes at once, and two writers would collide.
    let turn = is_own.then(|| cluster.admitting.lock());
    if is_own && cluster.state().cordons.is_news(slot, &update) {
        if let Err(error) = keep(&update) {
            log::error!(
                "cannot store this node's cordon state: {error}; it may be lost at a reboot"
            );
        }
    }
    let reason = update.reason.clone();
    if !cluster.state().cordons.hear(slot, update) {
        return;
    }
    drop(turn);
    if is_own {
        cluster.node.note(EventRow {
            kind: if reason.is_some() {
                EventKind::NodeCordoned
            } else {
                EventKind::NodeUncordoned
            }
            .into(),
            reason,
            ..EventRow::default()
        });
        update_module(cluster);
    }
    cluster.listener().cordon_changed();
}

/// Closes or opens the module's gate, which stays as it is when this daemon ends. Behind a closed
/// gate, the module admits only processes that return, and hands lent memory back.
pub(crate) fn update_module(cluster: &Cluster) {
    let Some(device) = &cluster.node.device else { return };
    let _turn = cluster.admitting.lock();
    let (why, takes_guests) = {
        let state = cluster.state();
        (state.cordons.why(cluster.node.own()).cloned(), state.refusal.is_none())
    };
    if let Err(errno) = device.set_cordon(why.as_deref(), takes_guests) {
        log::error!("cannot set the cordon state in the module: {errno}");
    }
}

/// Sets which moves may leave this node. Unlike its cordon, that changes only when it goes down.
pub(crate) fn set_departures(device: Option<&Device>, departures: Departures) {
    if let Some(Err(errno)) = device.map(|device| device.set_departures(departures)) {
        log::error!("cannot tell the module which processes may leave this node: {errno}");
    }
}

/// Restores this node's cordon state at startup, from the module and from disk.
pub(crate) fn read_cordon(cluster: &Arc<Cluster>) {
    match cluster.node.device.as_ref().map(|device| device.cordon()) {
        Some(Ok(Some(why))) => {
            let update = CordonUpdate::lasting(0, Some(why));
            cluster.state().cordons.hear(cluster.node.own(), update);
        }
        None | Some(Ok(None)) => {}
        Some(Err(errno)) => {
            log::error!("cannot read the cordon state from the module: {errno}");
        }
    }
    if let Some(update) = kept() {
        receive(cluster, cluster.node.own(), update);
    }
    super::unaware::load(cluster);
    // After a cancelled shutdown, the module may still have the state that the shutdown has set.
    update_module(cluster);
    set_departures(cluster.node.device.as_deref(), Departures::Open);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peers;

    fn fan() -> Option<String> {
        Some("fan".into())
    }

    fn update(revision: u64, reason: Option<String>) -> CordonUpdate {
        CordonUpdate::lasting(revision, reason)
    }

    #[test]
    fn an_update_from_two_nodes_is_stored_once() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let stored = parking_lot::Mutex::new(Vec::new());
        let keep = |_: &CordonUpdate| {
            stored.lock().push(cluster.admitting.is_locked());
            Ok(())
        };
        let receive = || apply_with(&cluster, cluster.node.own(), update(1, fan()), &keep);
        std::thread::scope(|scope| drop([scope.spawn(receive), scope.spawn(receive)]));
        assert_eq!(*stored.lock(), [true]);
    }

    #[test]
    fn an_old_cordon_does_not_come_back() {
        let mut cordons = Cordons::default();
        let drained = cordons.next(1, fan());
        assert!(cordons.hear(1, drained.clone()) && cordons.has(1));
        assert!(!cordons.hear(1, drained.clone()), "the same again");
        let undrained = cordons.next(1, None);
        assert!(cordons.hear(1, undrained) && !cordons.has(1));
        assert!(!cordons.hear(1, drained), "from a node that was away meanwhile");
        assert!(!cordons.has(1));
    }

    #[test]
    fn a_new_daemons_word_is_newer_than_what_others_remember() {
        let remembered = update(1000, fan());
        let mut cordons = Cordons::default();
        let undrained = cordons.next(1, None);
        cordons.hear(1, undrained);
        assert!(!cordons.hear(1, remembered) && !cordons.has(1));
    }

    #[test]
    fn what_the_kernel_kept_is_older_than_any_word() {
        let mut cordons = Cordons::default();
        assert!(cordons.hear(1, update(0, fan())));
        assert!(cordons.hear(1, update(1, None)));
    }

    #[test]
    fn of_two_words_at_once_the_cordon_holds_everywhere() {
        let updates = [update(3, None), update(3, fan())];
        for order in [[0, 1], [1, 0]] {
            let mut cordons = Cordons::default();
            for i in order {
                cordons.hear(1, updates[i].clone());
            }
            assert!(cordons.has(1));
        }
    }

    #[test]
    fn a_shutdowns_cordon_ends_with_it_and_an_administrators_does_not() {
        let passing = CordonUpdate { is_passing: true, ..update(1000, fan()) };
        let mut before = Cordons::default();
        before.hear(1, passing.clone());
        assert_eq!(before.answer(1, &passing), None, "the node is going down");
        let after = Cordons::default();
        let answer = after.answer(1, &passing).expect("another life");
        assert!(before.hear(1, answer) && !before.has(1), "the others take it");
        assert_eq!(after.answer(1, &update(1000, fan())), None);
    }

    #[test]
    fn an_administrators_cordon_is_back_after_a_reboot() {
        let mut others = Cordons::default();
        others.hear(1, update(1000, fan()));
        let passing = CordonUpdate { is_passing: true, ..update(1001, fan()) };
        others.hear(1, passing.clone());
        assert!(others.has(1) && !others.is_drained(1), "it will be back");
        let mut after = Cordons::default();
        after.hear(1, update(1000, fan()));
        let answer = after.answer(1, &passing).expect("another life");
        assert!(!others.hear(1, answer), "it is cordoned as before");
        assert!(others.is_drained(1));
    }

    #[test]
    fn what_the_kernel_kept_of_a_shutdowns_cordon_is_over_too() {
        let passing = CordonUpdate { is_passing: true, ..update(1000, fan()) };
        let mut after = Cordons::default();
        after.hear(1, update(0, fan()));
        assert_eq!(after.answer(1, &passing), Some(update(1001, None)));
    }

    #[test]
    fn waking_lifts_only_the_cordon_of_the_sleep() {
        let mut cordons = Cordons::default();
        let asleep = cordons.for_sleep(1, "asleep").expect("not cordoned");
        cordons.hear(1, asleep.clone());
        cordons.hear(1, CordonUpdate { is_asleep: false, ..asleep.clone() });
        assert!(cordons.is_asleep(1), "an older release has dropped the field");
        assert!(cordons.hear(1, asleep.woken()) && !cordons.has(1) && !cordons.is_asleep(1));
        cordons.hear(1, update(asleep.revision + 1, fan()));
        assert!(!cordons.hear(1, asleep.woken()) && cordons.is_drained(1));
        cordons.hear(1, CordonUpdate { is_passing: true, ..update(asleep.revision + 2, fan()) });
        assert_eq!(cordons.for_sleep(1, "asleep"), None, "it is shutting down");
    }

    #[test]
    fn a_drained_node_announces_its_sleep_and_remains_drained() {
        let mut cordons = Cordons::default();
        cordons.hear(1, update(1000, fan()));
        let asleep = cordons.for_sleep(1, "asleep").expect("not shutting down");
        cordons.hear(1, asleep.clone());
        assert!(cordons.is_asleep(1) && cordons.is_drained(1));
        assert_eq!(cordons.answer(1, &asleep), None, "this daemon has announced it");

        let awake = update(asleep.revision + 1, fan());
        assert_eq!(cordons.for_waking(1).as_ref(), Some(&awake));
        assert_eq!(Cordons::default().answer(1, &asleep).as_ref(), Some(&awake), "after a reboot");
        cordons.hear(1, awake);
        assert!(!cordons.is_asleep(1) && cordons.is_drained(1));
    }

    #[test]
    fn who_reboots_has_not_left() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let mut state = cluster.state();
        let mut goes = |is_passing, reason: Option<&str>| {
            let update =
                CordonUpdate { is_passing, ..state.cordons.next(1, reason.map(str::to_owned)) };
            state.cordons.hear(1, update);
            state.peer_up(1);
            assert!(state.peer_down(1, true));
            state.left.contains(&1)
        };
        assert!(!goes(true, Some("it goes down")));
        assert!(!goes(false, None), "only its module was loaded anew");
        assert!(goes(false, Some("fan")), "it was drained");
    }

    #[test]
    fn a_departure_is_not_taken_on_a_peers_word() {
        use crate::cluster::peers::MembershipReport;
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().peer_up(1);
        let mut hello = peers::own_hello(&cluster, 0);
        (hello.left, hello.config) = (vec![2], MembershipReport::default());
        peers::merge_hello(&cluster, 1, &hello);
        assert!(cluster.others_may_decide(Some(1)), "the peer may have missed its return");
    }
}
