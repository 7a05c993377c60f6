//! Keeps a connection to the borrowing cluster, and takes its jobs while there is room.

use super::leases::{self, Lease};
use super::stay::{Outcome, Stay};
use super::wire::{failed, note, unexpected, Borrower, Local};
use crate::args::{Args, LendArgs};
use crate::ssh::store;
use crate::ssh::tunnel::Session;
use crate::{client, table};
use holon_api::loan::{Grant, LoanReply, LoanRequest, Offer, Step};
use holon_api::request::{Request, Resources};
use holon_api::tenancy::{TenancyReply, TenancyRequest, Tenant};
use holon_api::{ApiError, Code};
use nix::sys::signal::{SigSet, Signal};
use parking_lot::{Condvar, Mutex};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const POLL_TIME: Duration = Duration::from_secs(2);
const RECONNECT_TIME: Duration = Duration::from_secs(15);
/// Each job takes one of the account's connections to its daemon.
const JOBS_MAX: u32 = 64;
const SKIPPED_MAX: usize = 1000;

#[derive(Default)]
struct State {
    leases: Vec<Arc<Lease>>,
    /// The jobs that have failed here.
    skipped: Vec<u32>,
    is_connected: bool,
    is_stopping: bool,
    /// The first error of the present connection.
    error: Option<ApiError>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

impl Shared {
    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Returns whether the condition has become true within `time`.
    fn wait(&self, time: Duration, is_true: impl Fn(&State) -> bool) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |it| !is_true(it), time);
        is_true(&state)
    }
}

/// The part of this machine that runs jobs.
struct Machine {
    socket: PathBuf,
    tenant: Tenant,
    local: Local,
    any_software: bool,
}

/// Executes `lend`.
pub(crate) fn run(args: &Args, it: &LendArgs) -> Result<(), ApiError> {
    let shared = Arc::new(Shared::default());
    stop_on_signal(shared.clone()).map_err(failed)?;
    let runs_jobs = it.store.is_none() || it.cpus.is_some() || it.memory.or(it.disk).is_some();
    let machine = runs_jobs.then(|| Machine::open(args, it)).transpose()?;
    let mut connected = Ok(Session::open(&it.to)?);
    loop {
        let served = connected.and_then(|session| {
            Visit { shared: &shared, session }.serve(machine.as_ref(), it.store)
        });
        let Err(error) = served else { return Ok(()) };
        if matches!(error.code, Code::Permission | Code::Usage) || shared.state.lock().is_stopping {
            return Err(error);
        }
        // A restart of the local daemon has removed the tenant.
        machine.as_ref().map(|it| it.local.ask(&())).transpose()?;
        note(&format!("{error}; trying again in {} s", RECONNECT_TIME.as_secs()));
        std::thread::sleep(RECONNECT_TIME);
        connected = Session::open(&it.to);
    }
}

/// The daemon removes the jobs and the tenant, however this process ends.
fn stop_on_signal(shared: Arc<Shared>) -> std::io::Result<()> {
    let mut signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]);
    // Waiting for it otherwise would defeat `nohup`.
    if std::io::stderr().is_terminal() {
        signals.add(Signal::SIGHUP);
    }
    signals.thread_block()?;
    let wait = move || {
        let _ = signals.wait();
        if !shared.state.lock().is_connected {
            std::process::exit(0);
        }
        note("handing back the jobs; interrupt again to discard their unsaved work");
        shared.change(|it| it.is_stopping = true);
        while signals.wait() == Ok(Signal::SIGHUP) {}
        std::process::exit(Code::Cancelled.status().into())
    };
    std::thread::Builder::new().spawn(wait).map(drop)
}

impl Machine {
    fn open(args: &Args, it: &LendArgs) -> Result<Self, ApiError> {
        let local = Local(client::connect_to(&args.socket)?);
        let resources = Resources { memory_bytes: it.memory, cpu_percent: it.cpus };
        let request = TenancyRequest::Open { resources, disk_bytes: it.disk };
        client::send(&local.0, &Request::Tenancy(request), &[])?;
        let TenancyReply::Opened(tenant) = local.receive()? else { return Err(unexpected()) };
        Ok(Self { socket: args.socket.clone(), tenant, local, any_software: it.any_software })
    }

    fn describe(&self) -> String {
        let Tenant { uid, cpu_percent, memory_bytes, disk_bytes, .. } = self.tenant;
        let (cpus, unit) =
            (f64::from(cpu_percent) / 100.0, if cpu_percent == 100 { "CPU" } else { "CPUs" });
        let [memory, disk] = [memory_bytes, disk_bytes].map(table::size);
        format!("{cpus} {unit}, {memory} of memory and {disk} of disk, as UID {uid}")
    }
}

/// One connection to the borrowing cluster.
struct Visit<'a> {
    shared: &'a Shared,
    session: Session,
}

impl Visit<'_> {
    /// Returns without an error after a signal.
    fn serve(&self, machine: Option<&Machine>, quota: Option<u64>) -> Result<(), ApiError> {
        self.shared.change(|it| it.is_connected = true);
        std::thread::scope(|scope| {
            if let Some(quota) = quota {
                let closed = Err(failed("the connection was closed"));
                scope.spawn(move || self.check(store::offer(&self.session, quota).and(closed)));
            }
            match machine {
                Some(machine) => {
                    scope.spawn(move || self.check(self.renew(machine)));
                    self.run_jobs(machine);
                }
                None => while !self.is_ending_within(RECONNECT_TIME) {},
            }
            self.shared.change(|it| it.is_connected = false);
            self.session.close();
        });
        self.shared.state.lock().error.take().map_or(Ok(()), Err)
    }

    /// After an error, ends the connection and its jobs.
    fn check(&self, result: Result<(), ApiError>) {
        let Err(error) = result else { return };
        self.shared.change(|it| {
            it.leases.iter().for_each(|lease| lease.state.lock().revoked = Some(error.clone()));
            if it.is_connected && it.error.is_none() {
                it.error = Some(error);
            }
        });
        self.session.close();
    }

    fn is_ending_within(&self, time: Duration) -> bool {
        self.shared.wait(time, |it| it.is_stopping || it.error.is_some())
    }

    fn borrower(&self) -> Result<Borrower, ApiError> {
        Borrower::open(self.session.api()?)
    }

    fn renew(&self, machine: &Machine) -> Result<(), ApiError> {
        let mut borrower = None;
        while !self.shared.wait(POLL_TIME, |it| !it.is_connected) {
            if self.session.is_lost() {
                return Err(failed(format!(
                    "lost the connection to {}",
                    self.session.destination()
                )));
            }
            let (all, open) = (self.shared.state.lock().leases.clone(), borrower.take());
            if !all.is_empty() {
                let open = open.map_or_else(|| self.borrower(), Ok)?;
                borrower = leases::renew_all(&machine.socket, &open, &all).then_some(open);
            }
        }
        Ok(())
    }

    /// Returns when all jobs have left.
    fn run_jobs(&self, machine: &Machine) {
        note(&format!("lending to {}: {}", self.session.destination(), machine.describe()));
        std::thread::scope(|scope| {
            let mut pause = Duration::ZERO;
            while !self.is_ending_within(std::mem::replace(&mut pause, POLL_TIME)) {
                match self.take(machine) {
                    Ok(Some(grant)) => {
                        let lease = Arc::new(Lease { id: grant.id, state: Mutex::default() });
                        self.shared.change(|it| it.leases.push(lease.clone()));
                        scope.spawn(move || self.host(machine, &grant, &lease));
                    }
                    other => self.check(other.map(drop)),
                }
            }
            self.shared
                .state
                .lock()
                .leases
                .iter()
                .for_each(|it| it.state.lock().is_recalled = true);
        });
    }

    fn take(&self, machine: &Machine) -> Result<Option<Grant>, ApiError> {
        let all = self.shared.state.lock().leases.clone();
        // The room is not known while a job is arriving.
        let is_busy = all.iter().any(|it| it.state.lock().job.is_none())
            || all.len() >= machine.tenant.cpu_percent.div_ceil(100).min(JOBS_MAX) as usize;
        let room = match machine.local.ask(&())? {
            TenancyReply::Room(room) if !is_busy => room,
            _ => return Ok(None),
        };
        let offer = Offer {
            lender: nix::unistd::gethostname().map_err(failed)?.to_string_lossy().into(),
            memory_bytes: room.memory_bytes,
            // The disk holds the job's files, and a checkpoint with a copy of them.
            disk_bytes: room.disk_bytes / 2,
            any_software: machine.any_software,
            skip: self.shared.state.lock().skipped.clone(),
            cpu_features: machine.tenant.cpu_features,
            key: None,
        };
        match self.borrower()?.ask(&LoanRequest::Take(offer))? {
            LoanReply::Granted(grant) if machine.any_software => {
                Ok(Some(Grant { packages: Vec::new(), ..grant }))
            }
            LoanReply::Granted(grant) => Ok(Some(grant)),
            _ => Ok(None),
        }
    }

    fn host(&self, machine: &Machine, grant: &Grant, lease: &Arc<Lease>) {
        let begin = |it| Stay::begin((&machine.socket, &machine.tenant), it, grant, lease);
        let outcome = self.borrower().and_then(begin).and_then(|it| it.run(grant.every_ms));
        // A failed transfer leaves replies on the job's own connection, so this takes a new one.
        let give_back = |why: &str| {
            self.borrower()
                .and_then(|it| it.step(grant.id, Step::Return { why: why.into() }))
                .is_ok()
        };
        let line = match outcome {
            Ok(Outcome::Finished(status)) => format!("ended with status {status}; results sent"),
            Ok(Outcome::Stopped) => {
                // If this fails, the lease expires with the same effect.
                give_back("the lender has handed it back");
                "handed back".into()
            }
            Err(error) if error.code == Code::NotFound => {
                format!("discarded, because its cluster has ended the loan: {}", error.why)
            }
            Err(error) => {
                if give_back(&error.why) {
                    let skipped = &mut self.shared.state.lock().skipped;
                    skipped.insert(0, grant.id.job);
                    skipped.truncate(SKIPPED_MAX);
                }
                format!("continues elsewhere from its last checkpoint: {}", error.why)
            }
        };
        note(&format!("job {}: {line}", grant.id.job));
        self.shared.change(|it| it.leases.retain(|other| !Arc::ptr_eq(other, lease)));
    }
}
