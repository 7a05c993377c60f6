//! Describes the volumes for `clusterctl volume list` and `status`.

use super::backing;
use super::catalog::{self, Named};
use super::cause::{self, Cause};
use super::drbd::{Data, Resource, Status};
use super::owner;
use super::requests::{GetMirrors, GetRestored};
use crate::cluster::Cluster;
use crate::rpc::QUERY_TIME;
use holon_api::volume::VolumeRow;
use holon_cluster_state::volumes::{Replica, Stamp, Storage};
use std::collections::BTreeMap;

pub(super) fn devices(cluster: &Cluster, named: &Named) -> Vec<String> {
    let describe = |it: &Replica| {
        let path = backing::path(&named.name, it.path.as_deref());
        format!("{}:{path}", cluster.node.config.name(it.node))
    };
    match &named.volume.storage {
        Storage::Disk { path } => vec![path.clone()],
        Storage::Mirror(mirror) => mirror.replicas.iter().map(describe).collect(),
    }
}

/// The answers of nodes, each of which is asked at most once.
#[derive(Default)]
struct Answers {
    mirrors: BTreeMap<u32, BTreeMap<String, Status>>,
    restored: BTreeMap<u32, Vec<String>>,
    causes: BTreeMap<u32, BTreeMap<String, Cause>>,
}

impl Answers {
    /// The state of a mirror that is not whole, and the reason.
    fn trouble(&mut self, cluster: &Cluster, named: &Named) -> Option<(&'static str, String)> {
        let (config, Named { name, volume }) = (&cluster.node.config, named);
        volume.file_system.as_ref()?;
        let (own, peer) = volume.storage.sides(volume.node)?;
        let ask = || cluster.call(own.node, &GetMirrors, QUERY_TIME).unwrap_or_default();
        let status = self.mirrors.entry(own.node).or_insert_with(ask).get(name).copied();
        let (node, what) = problem(status, volume.stale, own.node, peer.node)?;
        let mut backup = None;
        for (copy, other) in [(own, peer), (peer, own)] {
            let ask = || cluster.call(copy.node, &GetRestored, QUERY_TIME).unwrap_or_default();
            let is_restored = self.restored.entry(copy.node).or_insert_with(ask).contains(name);
            let ask = || cause::ask(cluster, copy.node).unwrap_or_default();
            let cause = self.causes.entry(copy.node).or_insert_with(ask).get(name).copied();
            let why = unusable(cluster, named, (copy, other), is_restored);
            let why = match cause {
                Some(Cause::Spared) => Some(spared(cluster, named, (copy, other))),
                Some(Cause::Undated) if volume.stale.is_none() => {
                    why.or_else(|| Some(undated(cluster, named, (copy, other))))
                }
                _ => why,
            };
            if let Some(why) = why {
                return Some(("degraded", why));
            }
            let is_alive = other.node == config.own || owner::is_alive(cluster, other.node);
            let is_sound = is_alive && volume.is_current_on(other.node);
            let what = cause.filter(|_| is_sound).and_then(|it| planned(it, status));
            backup = backup.or(what.map(|what| (copy.node, what)));
        }
        if let Some((node, what)) = backup {
            let node = config.name(node);
            return Some(("backup", format!("the copy on {node} {what}, and cannot take over")));
        }
        let is_lost = status.is_none() && volume.stale == Some(peer.node);
        let advice = is_lost.then(|| {
            let command = named.accept_command(cluster, peer.node, true);
            format!("; if it is lost, continue without its last writes with {command}")
        });
        let (node, advice) = (config.name(node), advice.unwrap_or_default());
        Some(("degraded", format!("the copy on {node} {what}{advice}")))
    }
}

/// What a backup does to a copy, unless the owner's `status` shows a failure as well.
fn planned(cause: Cause, status: Option<Status>) -> Option<&'static str> {
    status.filter(|it| it.own != Data::Failed && it.peer != Data::Failed)?;
    match cause {
        Cause::Backup => Some("is being read by `clusterctl volume backup`"),
        Cause::AfterBackup => Some("is catching up after `clusterctl volume backup`"),
        Cause::Undated | Cause::Spared => None,
    }
}

fn undated(cluster: &Cluster, named: &Named, (copy, other): (&Replica, &Replica)) -> String {
    let [node, other_name] = [copy, other].map(|it| cluster.node.config.name(it.node));
    let [this, that] = [copy, other].map(|it| named.accept_command(cluster, it.node, false));
    format!(
        "the copy on {node} may be older or damaged, and the one on {other_name} is down or \
         differs; start that node, or choose the good copy with {this} or {that}"
    )
}

fn spared(cluster: &Cluster, named: &Named, (copy, other): (&Replica, &Replica)) -> String {
    let [node, other] = [copy, other].map(|it| cluster.node.config.name(it.node));
    let (name, accept) = (&named.name, named.accept_command(cluster, copy.node, true));
    format!(
        "the copy on {node} is not refilled, because the one on {other} lacks the file system; \
         repair that with `clusterctl volume mount {name} --device`, or give it up with {accept}"
    )
}

pub(super) fn rows(cluster: &Cluster) -> Vec<VolumeRow> {
    let (config, mut answers) = (&cluster.node.config, Answers::default());
    let row = |named: Named| {
        let volume = &named.volume;
        let is_mirror = matches!(volume.storage, Storage::Mirror(_));
        let (trouble, problem) = answers.trouble(cluster, &named).unzip();
        let (state, problem) = match (&volume.file_system, problem) {
            (None, _) => ("creating", None),
            (_, problem) if volume.is_in_repair => {
                let more = problem.map(|it| format!("; also, {it}")).unwrap_or_default();
                ("repair", Some(named.in_repair(cluster) + &more))
            }
            (_, problem) => (trouble.unwrap_or("ok"), problem),
        };
        VolumeRow {
            name: named.name.clone(),
            kind: if is_mirror { "mirror" } else { "disk" }.into(),
            state: state.into(),
            problem,
            node: config.name(volume.node),
            job: named.users(cluster).first().copied(),
            epoch: volume.epoch,
            stale: volume.stale.map(|slot| config.name(slot)),
            devices: devices(cluster, &named),
        }
    };
    catalog::all(cluster).into_iter().map(row).collect()
}

/// Why a node does not start its copy, and what can be done about it.
fn unusable(
    cluster: &Cluster,
    named: &Named,
    (copy, other): (&Replica, &Replica),
    is_restored: bool,
) -> Option<String> {
    let (config, name) = (&cluster.node.config, &named.name);
    let node = config.name(copy.node);
    if config.node(copy.node).is_none() {
        return Some(format!(
            "one of its nodes has left the cluster; add a copy with `clusterctl volume replace \
             {name} removed NODE`"
        ));
    }
    if named.volume.stamps.get(&copy.node) == Some(&Stamp::GIVEN_UP) {
        let place = copy.path.as_ref().map_or(node.clone(), |path| format!("{node}:{path}"));
        return Some(format!(
            "the copy on {node} was given up, but is kept for its writes; discard it with \
             `clusterctl volume replace {name} {node} {place} --overwrite`"
        ));
    }
    let (other_name, command) =
        (config.name(other.node), named.accept_command(cluster, copy.node, true));
    let remedy = match named.volume.is_current_on(other.node) {
        true => format!("it waits for the copy on {other_name}; if that is lost,"),
        false => "it was the only current one; put the latest data back, or".into(),
    };
    is_restored.then(|| {
        format!(
            "the copy on {node} was restored from an older state, and {remedy} continue without \
             the later writes with {command}"
        )
    })
}

/// The copy that has a problem, according to the log and to DRBD on the owner.
fn problem(
    status: Option<Status>,
    stale: Option<u32>,
    owner: u32,
    peer: u32,
) -> Option<(u32, String)> {
    let (node, what) = match status {
        None if stale == Some(peer) => (owner, "is unavailable, and is the only current one"),
        None => (owner, "is unavailable"),
        Some(it) if it.own == Data::Failed => (owner, "has a failed disk"),
        Some(it) if it.peer == Data::Failed => (peer, "has a failed disk"),
        Some(it) if it.own == Data::Consistent => (peer, "is not connected, and may be newer"),
        Some(it) if !it.is_connected => (peer, "is not connected; if it is up, see its `dmesg`"),
        Some(it) if !it.is_in_sync() => {
            let node = if it.has_data() { peer } else { owner };
            return Some((node, format!("is catching up, {} MiB to go", it.unsynced_kib >> 10)));
        }
        Some(_) => (stale?, "is out of date"),
    };
    Some((node, what.into()))
}

/// For each mirror, how many copies are current and up, as far as this node knows without asking.
pub(crate) fn current_copies(cluster: &Cluster) -> Vec<(String, u32)> {
    let count = |named: Named| {
        let volume = &named.volume;
        let Storage::Mirror(mirror) = &volume.storage else { return None };
        volume.file_system.as_ref()?;
        let is_good = |it: &&Replica| volume.is_current_on(it.node) && cluster.is_up(it.node);
        let count = mirror.replicas.iter().filter(is_good).count() as u32;
        // The log does not show that the copies of an idle mirror have lost each other.
        let own = Resource::of(&cluster.node.config, &named);
        let is_alone = own.is_some_and(|it| !it.is(Status::is_in_sync));
        Some((named.name.clone(), if is_alone { count.min(1) } else { count }))
    };
    catalog::all(cluster).into_iter().filter_map(count).collect()
}

/// What `clusterctl status` says about volumes.
#[derive(Default)]
pub(crate) struct Remarks {
    /// A line for each volume in repair, and each mirror that has lost a copy.
    pub(crate) alarms: Vec<String>,
    /// The same for the mirrors that are being backed up.
    pub(crate) notes: Vec<String>,
    /// The names of those.
    pub(crate) backups: Vec<String>,
}

pub(crate) fn remarks(cluster: &Cluster) -> Remarks {
    let mut remarks = Remarks::default();
    for VolumeRow { name, state, problem, .. } in rows(cluster) {
        let Some(problem) = problem else { continue };
        let line = |state| format!("volume {name} is {state}: {problem}");
        match state.as_str() {
            "backup" => {
                remarks.notes.push(line("being backed up"));
                remarks.backups.push(name);
            }
            "repair" => remarks.alarms.push(line("in repair")),
            state => remarks.alarms.push(line(state)),
        }
    }
    remarks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::drbd::tests::{mirror, status_of};

    /// What node1 says about its mirror, if node2 gives this cause for its stale copy.
    fn trouble(disk: &str, cause: Option<Cause>) -> (&'static str, String) {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let status = status_of(&format!("cs:StandAlone ro:Primary/Unknown ds:{disk}/Outdated"), 8);
        let causes = BTreeMap::from_iter(cause.map(|it| ("data".into(), it)));
        let mut answers = Answers {
            mirrors: [(0, [("data".into(), status)].into())].into(),
            restored: [(0, vec![]), (1, vec![])].into(),
            causes: [(0, BTreeMap::new()), (1, causes)].into(),
        };
        answers.trouble(&cluster, &mirror(0, Some(1))).expect("it is not whole")
    }

    #[test]
    fn a_backup_is_named_but_hides_no_failure() {
        for cause in [Cause::Backup, Cause::AfterBackup] {
            let (state, line) = trouble("UpToDate", Some(cause));
            assert!(state == "backup" && line.contains("node2") && line.contains("volume backup"));
            assert_eq!(trouble("Diskless", Some(cause)).0, "degraded");
        }
        assert_eq!(trouble("UpToDate", None).0, "degraded");
    }

    #[test]
    fn a_copy_that_is_spared_is_offered_in_place_of_the_damaged_one() {
        let (state, line) = trouble("UpToDate", Some(Cause::Spared));
        assert!(state == "degraded" && line.contains("accept data node2 --older"), "{line}");
    }
}
