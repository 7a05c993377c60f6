//! Admission control: whether this node accepts an incoming process tree. It checks the cordon,
//! which the daemon sets and the module keeps, the available memory, and the credentials of a
//! process that returns to its surrogate. The daemon also sets here which processes may leave.

use core::sync::atomic::{AtomicBool, Ordering};

use ckpt::Manifest;
use holon_uapi::admission as uapi;
use kapi::{alloc::Memory, keyed::Keyed, task::Task, uaccess, Errno, Result};
use netproto::GlobalPid;
use sched_migrate::{Admission, Departures, Failure};
use vm_remote::rswap::lending::LendingMode as Lending;

use crate::{
    base::ioctl::{read_arg, OpenFile},
    job::{list::Relocation, Tables},
    net,
    proc::{
        dump::manifest,
        restore::incoming::INCOMING,
        runtime::{self, residents::SPACES, with_mover, Runtime},
        surrogate::{
            record::{Role, RECORDS},
            shutdown::set_shutting_down,
        },
    },
    rswap,
};

/// The administrator's reason for the cordon, padded with NUL bytes.
static CORDON_REASON: Keyed<[u8; uapi::WHY_LEN]> = Keyed::new([0; uapi::WHY_LEN]);

/// Incoming processes must leave 1/`RESERVE_DIVISOR` of the memory free.
const RESERVE_DIVISOR: u64 = 32;
const PAGE_LEN: u64 = 4096;

/// See [`uapi::ADMISSION_NO_GUESTS`].
static NO_GUESTS: AtomicBool = AtomicBool::new(false);

pub(crate) fn set(_file: &OpenFile, arg: u64) -> Result<u64> {
    let gate: uapi::Admission = read_arg(arg)?;
    let flags = gate.flags & !uapi::ADMISSION_ENDING;
    let known = [
        0,
        uapi::ADMISSION_CORDONED,
        uapi::ADMISSION_CORDONED | uapi::ADMISSION_LEAVING,
        uapi::ADMISSION_NO_GUESTS,
    ];
    if !known.contains(&flags) || gate.reserved != 0 || gate.why.last() != Some(&0) {
        return Err(Errno::EINVAL);
    }
    let bodies_max = match gate.bodies_max {
        0 => usize::MAX,
        bound => bound as usize,
    };
    let cordoned = flags & uapi::ADMISSION_CORDONED != 0;
    let proc = runtime::get()?;
    let was = with_mover(proc, |mover, _| {
        let was = mover.admission();
        mover.set_admission(Admission { cordoned, bodies_max });
        was
    })
    .ok_or(Errno::ENOTCONN)?;
    set_shutting_down(gate.flags & uapi::ADMISSION_ENDING != 0);
    proc.tables.lock()[&CORDON_REASON] = gate.why;
    let no_guests = flags == uapi::ADMISSION_NO_GUESTS;
    NO_GUESTS.store(no_guests, Ordering::Relaxed);
    rswap::set_lending_mode(match (cordoned, flags & uapi::ADMISSION_LEAVING != 0) {
        _ if no_guests => Lending::Draining,
        (false, _) => Lending::Open,
        (true, false) => Lending::Closed,
        (true, true) => Lending::Draining,
    });
    if was.cordoned != cordoned {
        log::info!("{}", if cordoned { "node cordoned" } else { "node uncordoned" });
    }
    Ok(0)
}

pub(crate) fn get(_file: &OpenFile, arg: u64) -> Result<u64> {
    let proc = runtime::get()?;
    let gate = with_mover(proc, |mover, _| mover.admission()).unwrap_or(Admission::OPEN);
    let record = uapi::Admission {
        flags: match (gate.cordoned, rswap::lending_mode()) {
            (false, _) if NO_GUESTS.load(Ordering::Relaxed) => uapi::ADMISSION_NO_GUESTS,
            (false, _) => 0,
            (true, Lending::Draining) => uapi::ADMISSION_CORDONED | uapi::ADMISSION_LEAVING,
            (true, Lending::Open | Lending::Closed) => uapi::ADMISSION_CORDONED,
        },
        bodies_max: u32::try_from(gate.bodies_max).unwrap_or(0),
        reserved: 0,
        why: proc.tables.lock()[&CORDON_REASON],
    };
    uaccess::write(arg, &record).map(|()| 0)
}

/// [`uapi::DEPARTURES_SET`].
pub(crate) fn set_departures(_file: &OpenFile, arg: u64) -> Result<u64> {
    let departures = match read_arg::<u32>(arg)? {
        uapi::DEPARTURES_OPEN => Departures::Open,
        uapi::DEPARTURES_EVACUATING => Departures::Evacuating,
        uapi::DEPARTURES_CLOSED => Departures::Closed,
        _ => return Err(Errno::EINVAL),
    };
    let proc = runtime::get()?;
    with_mover(proc, |mover, now| mover.set_departures(now, departures)).ok_or(Errno::ENOTCONN)?;
    proc.wake_driver();
    Ok(0)
}

/// Whether this node is the home of a process's job. A job whose home is only moving here is new
/// work, which a cordon has to keep out, unless other jobs here are waiting for it.
pub(crate) fn is_of_own_job(proc: &Runtime, process: GlobalPid) -> bool {
    let tables = proc.tables.lock();
    let job = tables.jobs.get(process.job);
    job.is_ok_and(|job| {
        !job.is_away() && (job.relocation != Relocation::Arriving || job.is_rejoining)
    })
}

/// Decides from its manifests whether a tree may move to this node.
pub(crate) fn admit(
    proc: &Runtime,
    root: GlobalPid,
    members: &[Manifest],
) -> core::result::Result<(), Failure> {
    let record = proc.tables.lock()[&RECORDS].get(root).cloned();
    let surrogate = record.filter(|record| record.role() == Role::Surrogate);
    if NO_GUESTS.load(Ordering::Relaxed) && surrogate.is_none() {
        // An orphan of one of this node's jobs has no surrogate, but is no guest either.
        let home = proc.tables.lock().jobs.get(root.job).map(|job| job.home).ok();
        if home != net::own_slot() {
            return Err(Failure::Cordoned);
        }
    }
    // A process that returns at once finds its surrogate still unmapping the old memory. That is
    // freed before the first page comes back, because the surrogate executes the restore helper.
    let freed = surrogate.as_ref().map_or(0, |record| record.task.own_pages());
    if !has_room(&proc.tables.lock(), root, members, freed) {
        return Err(Failure::Full);
    }
    surrogate.map_or(Ok(()), |record| check_surrogate(&record.task, members))
}

/// Checks that a surrogate may turn back into its process. Whoever traces it or shares its state
/// would get the process's memory, and any privileges that the surrogate never had.
fn check_surrogate(surrogate: &Task, members: &[Manifest]) -> core::result::Result<(), Failure> {
    let inspect = || {
        let facts = surrogate.facts(surrogate)?;
        let groups = surrogate.groups(facts.groups_count)?;
        Ok::<_, Errno>((manifest::creds(&facts, &groups)?, facts))
    };
    let (creds, facts) = inspect().map_err(|_| Failure::Killed)?;
    let shared = facts.shared.mm | facts.shared.fs | facts.shared.files;
    if facts.traced != 0 || shared != 0 {
        return Err(Failure::Traced);
    }
    if !members.iter().all(|member| member.creds.are_within(&creds)) {
        return Err(Failure::Rights);
    }
    Ok(())
}

/// Whether the tree and its page tables fit, in addition to the memory that earlier arrivals have
/// yet to fetch.
///
/// Pages that processes share copy-on-write arrive as separate copies, so each process is counted
/// in full.
fn has_room(tables: &Tables, process: GlobalPid, members: &[Manifest], freed: u64) -> bool {
    let memories = || members.iter().filter_map(Manifest::memory);
    let segments = memories().flat_map(|it| &it.process_state.segments);
    let shared: u64 = segments.map(|it| (it.len() as u64).div_ceil(PAGE_LEN)).sum();
    let needed = memories().map(|it| it.pagemap.pages() + it.pagemap.tables());
    let pages = needed.fold(shared, u64::saturating_add);
    let others = tables[&INCOMING].iter().filter(|(_, incoming)| incoming.process != process);
    let coming: u64 = others.map(|(_, incoming)| incoming.pages()).sum();
    let fetching: u64 = tables[&SPACES].iter().map(|(_, space)| space.stat().outstanding).sum();
    let memory = Memory::now();
    let wanted = pages.saturating_add(coming + fetching).saturating_sub(freed);
    let wanted = wanted.saturating_mul(PAGE_LEN);
    wanted.saturating_add(memory.total / RESERVE_DIVISOR) <= memory.available
}
