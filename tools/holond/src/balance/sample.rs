//! Turns the module's counters into the samples that the balancer takes.

use super::cpus::Cpus;
use crate::cluster::nodes::speed;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::host::meminfo;
use crate::kernel::Device;
use crate::migrate::holds::Holds;
use holon_api::ProcessId;
use holon_uapi::load::ProcessLoad;
use holon_uapi::proc::ROLE_SURROGATE;
use netproto::time::Duration;
use nix::unistd::{getpgid, Pid};
use sched_migrate::policy::balancer::{NodeSample, ProcessSample, ONE};
use sched_migrate::policy::names;
use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

const SWAPPED_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(1);
const PAGE_LEN: u64 = 4096;
/// How many reads and writes an operation on a socket or lock counts as. No cache serves it on
/// another node, and it often needs a poll too.
const UNCACHED_WEIGHT: u64 = 4;
/// The kernel cuts the name of a process to this length.
const NAME_LEN_MAX: usize = 15;
/// The first cluster version whose balancer tells users apart.
const USERS_VERSION: u32 = 11;

/// Remembers where swapped pages are, which is too expensive to ask for with every sample.
#[derive(Default)]
pub(super) struct Sampler {
    /// When `swapped` was read.
    read: Option<Instant>,
    /// By host PID.
    swapped: HashMap<u32, Swapped>,
}

#[derive(Clone, Copy, Default)]
struct Swapped {
    pages: u64,
    /// The slot that holds most of them, and how many it holds.
    holder: Option<(u32, u64)>,
}

impl Sampler {
    pub(super) fn take(
        &mut self,
        cluster: &Cluster,
        device: &Device,
        holds: &Holds,
    ) -> nix::Result<(NodeSample, Vec<ProcessSample>)> {
        let (load, all) = device.load()?;
        if all.is_empty() || device.memory()?.swapped == 0 {
            *self = Self::default();
        } else if self.read.is_none_or(|at| at.elapsed() > SWAPPED_AGE_MAX) {
            *self = Self { swapped: swapped(cluster, device)?, read: Some(Instant::now()) };
        }
        let takes_guests = cluster.state().refusal.is_none();
        let node = NodeSample {
            cpus: load.cpus,
            busy: Duration::from_ns(load.busy_ns),
            runnable: u64::from(load.runnable) * ONE,
            available: meminfo::read().available,
            speed: super::speed(cluster.node.config.own_node()),
            takes_guests,
            compatibility: compatibility(),
        };
        let scattered = ancestors_of_surrogates(&all);
        let running = all.iter().filter(|it| it.role == 0 && it.pid > 1);
        let (cpus, mut barred) = (Cpus::of(cluster), HashMap::<u32, u64>::new());
        let mut purposes = HashMap::<u32, Option<u64>>::new();
        let has_users = all_know_users(cluster);
        let processes = running.filter_map(|it| {
            let id = ProcessId { job: it.job, pid: it.pid };
            let swapped = self.swapped.get(&it.host_pid).copied().unwrap_or_default();
            let state = cluster.state();
            let job = state.jobs.get(it.job)?;
            let (home, uid, is_queued) = (job.home, job.account.uid, job.queued.is_some());
            let job_purpose = *purposes.entry(it.job).or_insert_with(|| purpose_of(job));
            let is_filling = state.filling_queues.get(&home).is_some_and(|it| Instant::now() < *it);
            drop(state);
            let is_placed = is_listed(&it.comm, &cluster.node.config.place)
                && may_be_placed(it, home == cluster.node.own());
            let sample = ProcessSample {
                id: super::unit(id),
                parent: it.parent,
                command: command_of(it),
                purpose: job_purpose.map(|job| hash_of((job, name_in(&it.comm)))),
                home,
                user: if has_users { uid } else { 0 },
                pinned: holds.is_pinned(id),
                is_queued: is_queued && is_filling,
                barred: *barred.entry(it.job).or_insert_with(|| cpus.barred(cluster, it.job)),
                has_remote_descendants: scattered.contains(&id),
                threads: it.threads,
                cpus_max: it.cpus_max,
                run_time: Duration::from_ns(it.run_ns),
                run_delay: Duration::from_ns(it.delay_ns),
                io_calls: it.io_calls + it.uncached_calls * UNCACHED_WEIGHT,
                sent_files: it.sent_files,
                home_wait: Duration::from_ns(it.home_wait_ns),
                swap_wait: Duration::from_ns(it.swap_wait_ns),
                resident: it.pages.saturating_sub(swapped.pages) * PAGE_LEN,
                swapped: swapped.pages * PAGE_LEN,
                holder: swapped.holder.map(|(slot, pages)| (slot, pages * PAGE_LEN)),
            };
            let home_speed =
                || speed::relative(&cluster.node.config, &cluster.state().machines, home);
            Some(if is_placed { sample.placed(home_speed()) } else { sample })
        });
        Ok((node, processes.collect()))
    }
}

/// Nodes that rate moves differently could send a process back and forth, so all jobs count as
/// those of one user while an older node is up. Only for cluster version 10.
fn all_know_users(cluster: &Cluster) -> bool {
    let state = cluster.state();
    let mut versions = state.up.iter().filter_map(|it| state.versions.get(it)?.parse::<u32>().ok());
    versions.all(|version| version >= USERS_VERSION)
}

/// Whether a process that has moved away still has memory here.
pub(super) fn has_memory_left() -> bool {
    let text = std::fs::read_to_string("/proc/sys/holon/postcopy/spaces").unwrap_or_default();
    text.split_whitespace().skip_while(|word| *word != "sources").nth(1).is_some_and(|it| it != "0")
}

fn swapped(cluster: &Cluster, device: &Device) -> nix::Result<HashMap<u32, Swapped>> {
    let entry = |(pid, pages)| (pid, Swapped { pages, holder: None });
    let mut all: HashMap<_, _> = device.memory_of(None)?.into_iter().map(entry).collect();
    let peers = cluster.all_up().into_iter().filter(|slot| *slot != cluster.node.own());
    for slot in peers {
        for (pid, pages) in device.memory_of(Some(slot))? {
            let holder = &mut all.entry(pid).or_default().holder;
            if holder.is_none_or(|(_, most)| pages > most) {
                *holder = Some((slot, pages));
            }
        }
    }
    Ok(all)
}

/// Only spares the balancer hopeless attempts: the target's module has the last word.
fn compatibility() -> u64 {
    hash_of(nix::sys::utsname::uname().ok().as_ref().map(|it| it.release()))
}

/// The commands of an interactive shell are unrelated even if they have one name, such as `python`,
/// but each has its own process group.
fn command_of(process: &ProcessLoad) -> u64 {
    let group = getpgid(Some(Pid::from_raw(process.host_pid.cast_signed()))).ok();
    hash_of((name_in(&process.comm), group))
}

/// A login says nothing about what its user runs, and a command without arguments may be a shell.
fn purpose_of(job: &JobRecord) -> Option<u64> {
    (!job.is_login && job.command.contains(' ')).then(|| hash_of((job.account.uid, &job.command)))
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn name_in(comm: &[u8]) -> &[u8] {
    comm.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn is_listed(comm: &[u8], names: &[String]) -> bool {
    let comm = name_in(comm);
    names.iter().any(|name| match name.as_str() {
        names::COMPILERS => names::compiler(comm).is_some(),
        name => name.as_bytes().iter().take(NAME_LEN_MAX).eq(comm),
    })
}

/// Programs are placed only from their home, and have no parent where they arrive. One that a guest
/// has started must not hold that guest here, because its home could place the next ones.
fn may_be_placed(process: &ProcessLoad, is_at_home: bool) -> bool {
    is_at_home || process.parent <= 1
}

fn ancestors_of_surrogates(all: &[ProcessLoad]) -> HashSet<ProcessId> {
    let parents: HashMap<_, _> = all.iter().map(|it| ((it.job, it.pid), it.parent)).collect();
    let mut found = HashSet::new();
    for surrogate in all.iter().filter(|it| it.role == ROLE_SURROGATE) {
        let (job, mut pid) = (surrogate.job, surrogate.parent);
        while pid > 1 && found.insert(ProcessId { job, pid }) {
            pid = parents.get(&(job, pid)).copied().unwrap_or(0);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ancestor_of_a_surrogate_is_scattered() {
        let entry =
            |job, pid, parent, role| ProcessLoad { job, pid, parent, role, ..Default::default() };
        let all = [
            entry(1, 2, 1, 0),
            entry(1, 3, 2, 0),
            entry(1, 4, 3, ROLE_SURROGATE),
            entry(1, 5, 2, 0),
            entry(2, 3, 2, 0),
        ];
        let expected = [2, 3].map(|pid| ProcessId { job: 1, pid });
        assert_eq!(ancestors_of_surrogates(&all), HashSet::from(expected));
    }

    #[test]
    fn a_compiler_that_a_guest_has_started_was_not_placed() {
        let child_of = |parent| ProcessLoad { parent, ..Default::default() };
        assert!(may_be_placed(&child_of(7), true) && may_be_placed(&child_of(1), false));
        assert!(!may_be_placed(&child_of(7), false));
    }

    #[test]
    fn listed_names_are_compared_as_the_kernel_cuts_them() {
        let names = ["as".to_owned(), "x86_64-linux-gnu-as".to_owned()];
        assert!(is_listed(b"as\0\0junk", &names) && is_listed(b"x86_64-linux-gn\0", &names));
        assert!(!is_listed(b"ash\0", &names) && !is_listed(b"rustc\0", &names));
        let group = [names::COMPILERS.to_owned()];
        assert!(is_listed(b"clang++-19\0", &group) && !is_listed(b"clangd\0", &group));
    }
}
