//! Reads the kernel module's events and passes each to the part of the daemon that handles it.

use super::Daemon;
use crate::attach::{input, reattach};
use crate::balance::placement;
use crate::cluster::failover::lease::eviction;
use crate::cluster::listener::DeathNotice;
use crate::cluster::listener::{Listener, Superseded};
use crate::cluster::peers;
use crate::cluster::record::JobRecord;
use crate::host::tasks;
use crate::job::absent;
use crate::job::lifecycle::loss::{self as lost_work, orphans};
use crate::job::lifecycle::{adopt, end, failure};
use crate::job::namespaces;
use crate::kernel::event::{Down, Event};
use crate::kernel::Device;
use crate::migrate::tree;
use crate::swap::{loss, monitor};
use holon_api::rows::{EventRow, LossCause};
use holon_uapi::proc as uapi;
use sched_migrate::guard;
use std::sync::Arc;

/// Room for the largest event of the module and some small ones.
const READ_LEN: usize = 256 << 10;

pub(crate) fn read_events(daemon: &Arc<Daemon>, device: &Device) {
    let mut buffer = vec![0; READ_LEN];
    loop {
        if let Err(error) = device.handle_events(&mut buffer, |event| on_event(daemon, event)) {
            log::error!("cannot read events from /dev/holon: {error}; exiting");
            std::process::exit(1);
        }
    }
}

pub(crate) fn on_event(daemon: &Arc<Daemon>, event: Event) {
    match event {
        // The node was removed from nodes.toml, but the module knows it until it is reloaded.
        Event::PeerUp(slot) if daemon.node.config.node(slot).is_none() => {
            daemon.cluster.state().removed.insert(slot);
        }
        Event::Message(slot, _) if daemon.node.config.node(slot).is_none() => {}
        Event::PeerUp(slot) => peers::on_peer_up(&daemon.cluster, slot),
        Event::PeerDown(slot, reason) => on_peer_down(daemon, slot, reason),
        Event::Message(slot, part) => daemon.cluster.on_fragment(slot, &part),
        Event::Evicted(slot, token) => eviction::confirmed(slot, token),
        Event::Restore(restore) => {
            let daemon = daemon.clone();
            tasks::spawn(move || namespaces::restore(&daemon.jobs, &restore));
        }
        Event::Migrated(migrated) => {
            lost_work::note_departure(&daemon.jobs, migrated.job);
            tree::on_migrated(&daemon.migrator, migrated);
        }
        Event::Process(process, object) => on_process(daemon, &process, object),
        Event::CpuWait => daemon.cpus.review(),
        Event::PageLost(lost) => {
            if let Some(process) =
                lost.access.as_ref().filter(|it| it.is_own).and_then(|it| it.process)
            {
                lost_work::note(&daemon.jobs, process, lost.slot, LossCause::Memory);
            }
            let daemon = daemon.clone();
            tasks::spawn(move || monitor::on_lost(&daemon.swap, &lost));
        }
        Event::Lost => {
            log::warn!("the module's event queue overflowed; resynchronizing with the other nodes");
            resync_peers(daemon);
            daemon
                .jobs
                .inits
                .jobs()
                .into_iter()
                .for_each(|job| lost_work::catch_up(&daemon.jobs, job));
            peers::exchange_all(&daemon.cluster);
        }
    }
}

fn resync_peers(daemon: &Arc<Daemon>) {
    let Some(device) = &daemon.node.device else { return };
    let Ok(up) = device.peers_up() else { return };
    let known: Vec<u32> = {
        let state = daemon.cluster.state();
        state.up.union(&state.removed).copied().collect()
    };
    for slot in known.iter().filter(|slot| !up.contains(slot)) {
        on_peer_down(daemon, *slot, Down::Unnoticed);
    }
    for slot in up {
        on_event(daemon, Event::PeerUp(slot));
    }
}

fn on_process(daemon: &Arc<Daemon>, event: &uapi::EvProcess, object: Option<String>) {
    let process = end::process(event.job, event.pid);
    let other = Some(daemon.node.config.name(event.slot));
    if matches!(event.what, uapi::PEV_PLACED | uapi::PEV_PLACED_AGAIN) {
        daemon.jobs.note_placement(process);
        lost_work::note_departure(&daemon.jobs, event.job);
    }
    let (kind, from, to) = match event.what {
        // The surrogate reports the ordinary exit of a body, so it needs no event.
        uapi::PEV_EXITED => {
            orphans::review(&daemon.jobs, event.job);
            return daemon.balance.guest_exited(process);
        }
        uapi::PEV_FROZEN => return daemon.transfers.on_frozen(event.job),
        uapi::PEV_FIRST_LISTED => return placement::prepare_all(&daemon.placement, event.job),
        uapi::PEV_WANTS_ROOM => {
            return placement::targets_wanted(&daemon.placement, event.job, event.detail != 0);
        }
        uapi::PEV_NODE_LOST => {
            lost_work::note(&daemon.jobs, process, Some(event.slot), LossCause::Node);
            (holon_api::EventKind::NodeLost, other, None)
        }
        uapi::PEV_ORIGIN_LOST => {
            // The origin of a placed program repeats or reports it, or was lost with its parent.
            if event.detail == 0 {
                lost_work::note(&daemon.jobs, process, Some(event.slot), LossCause::Node);
            }
            (holon_api::EventKind::OriginLost, other, None)
        }
        uapi::PEV_PLACED => (holon_api::EventKind::Placed, None, other),
        uapi::PEV_PLACED_AGAIN => (holon_api::EventKind::PlacedAgain, None, other),
        uapi::PEV_MAPPING_REFUSED => (holon_api::EventKind::MappingRefused, other, None),
        uapi::PEV_MAPPING_AT_HOME => {
            daemon.balance.forced_home(process, event.slot);
            (holon_api::EventKind::MappingAtHome, None, other)
        }
        uapi::PEV_FILE_SLOW => (holon_api::EventKind::FileSlow, other, None),
        uapi::PEV_NEEDS_HOME => {
            daemon.balance.forced_home(process, event.slot);
            (holon_api::EventKind::NeedsHome, None, other)
        }
        uapi::PEV_FILE_UNAVAILABLE => {
            absent::note(&daemon.jobs, event.job, &Vec::from_iter(object.iter().map(Into::into)));
            (holon_api::EventKind::FileUnavailable, None, None)
        }
        uapi::PEV_HOME_REFUSED => (holon_api::EventKind::HomeRefused, None, other),
        _ => (holon_api::EventKind::Process, other, None),
    };
    daemon.node.note(EventRow {
        kind: kind.into(),
        process: Some(process),
        job: Some(event.job),
        from,
        to,
        reason: matches!(event.what, uapi::PEV_NEEDS_HOME | uapi::PEV_HOME_REFUSED)
            .then(|| held_call(event.detail)),
        object,
        ..EventRow::default()
    });
}

/// Names the cause and the system call in the detail of a guard's event.
fn held_call(detail: u64) -> String {
    let (cause, number) = ((detail >> 32) as u32, detail as u32);
    let call = guard::call_name(number).map_or(format!("system call {number}"), String::from);
    format!("{}: {call}", guard::Cause::name_of(cause).unwrap_or("unknown"))
}

fn on_peer_down(daemon: &Arc<Daemon>, slot: u32, reason: Down) {
    if peers::on_peer_down(&daemon.cluster, slot, reason) {
        reattach::on_peer_down(&daemon.jobs, slot);
        failure::on_peer_down(&daemon.jobs, slot);
        orphans::on_peer_down(&daemon.jobs, slot);
        if !matches!(reason, Down::Left) {
            daemon.balance.node_lost(slot);
            placement::node_lost(&daemon.placement, slot);
        }
    }
}

impl Listener for Daemon {
    fn cordon_changed(&self) {
        placement::refresh_placement(&self.placement);
    }

    fn ended_job(&self, job: u32) -> Option<JobRecord> {
        self.jobs.history.get(job).filter(|it| it.home == self.node.own())
    }

    fn membership_reported(&self) {
        failure::fence_own(&self.jobs);
    }

    fn peer_daemon_seen(&self, slot: u32) {
        input::home_restarted(&self.jobs, slot);
    }

    fn peer_daemon_restarted(&self, slot: u32, life: u64) {
        reattach::clients_away(&self.jobs, slot, Some(life));
    }

    fn claim_record(&self, record: &JobRecord) -> bool {
        adopt::claim(&self.jobs, record)
    }

    fn run_superseded(&self, run: Superseded) {
        failure::on_superseded(&self.jobs, run);
    }

    fn declare_dead(&self, slot: u32) -> bool {
        loss::give_up(&self.jobs, slot)
    }

    fn declared_dead_by(&self, slot: u32, notice: &DeathNotice) {
        loss::heard(&self.jobs, slot, notice);
    }
}
