//! The daemons of two nodes, of which the first has the original.
//!
//! The job has no processes, so these functions stand in for `home_move`, `checkpoint` and
//! `job::lifecycle`. They make the same calls for the job's files, in the same order.

use super::super::fetch::{FetchDirectory, ReleaseResults, RetryWriteBack};
use super::super::moving::{self, Departure};
use super::super::restore::Files;
use super::super::save::{entries, StoredDirectory, StoredFiles, ETC, FILES};
use super::super::survey::{self, Pass};
use super::super::tick;
use super::calls;
use crate::cluster::agreement;
use crate::cluster::listener::{DeathNotice, Listener, Superseded};
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::life::Event;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::host::cgroup::Instance;
use crate::init::carried::{CarriedMount, Source};
use crate::job::carried::mounts_for_start;
use crate::job::init_handle::InitHandle;
use crate::job::lifecycle::end::durable;
use crate::job::writes::Writes;
use crate::job::{witnesses, Jobs};
use crate::job_files::candidate::Candidate;
use crate::job_files::copy::scan::Scanner;
use crate::job_files::copy::stored::save_content;
use crate::job_files::{Audience, JobFiles};
use crate::kernel::Device;
use crate::node::Node;
use crate::rpc::{CallError, Envelope, ACTION_TIME};
use anyhow::{anyhow, ensure, Context, Result};
use holon_checkpoint_file::{Reader, Writer};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// No real job has this number, so the daemons find no cgroup and no log of it.
pub(super) const JOB: u32 = 999_999_999;
pub(super) const SLOTS: [u32; 2] = [0, 1];

/// There are no processes to start or to kill.
struct Deaf;

impl Listener for Deaf {
    fn cordon_changed(&self) {}
    fn membership_reported(&self) {}
    fn peer_daemon_seen(&self, _: u32) {}
    fn peer_daemon_restarted(&self, _: u32, _: u64) {}
    fn claim_record(&self, _: &JobRecord) -> bool {
        false
    }
    fn run_superseded(&self, _: Superseded) {}
    fn declare_dead(&self, _: u32) -> bool {
        true
    }
    fn declared_dead_by(&self, _: u32, _: &DeathNotice) {}
}

#[derive(Default)]
struct State {
    daemons: [Option<Arc<JobFiles>>; 2],
    /// All further calls of these daemons fail.
    is_dead: [bool; 2],
    /// What systemd keeps for the next daemon.
    witnesses: [Vec<(u32, u64, OwnedFd)>; 2],
    /// The node whose code is running.
    current: u32,
    /// All that the user could have read in progress lines, `job show` and events.
    told: String,
}

pub(super) struct Nodes {
    places: [(Config, PathBuf); 2],
    /// This process stands for the job's init, because it has the same root directory.
    init: Arc<InitHandle>,
    device: Arc<Device>,
    state: Mutex<State>,
}

/// Does what the creation of a run's namespaces does, and returns where it finds its directory.
fn enter(it: &JobFiles, mounts: &[CarriedMount]) -> PathBuf {
    it.jobs.witnesses.begin(&record_of(it), Some(mounts));
    match &mounts[0].source {
        Source::Copy(copy) => copy.clone(),
        Source::Original(_) => mounts[0].path().into(),
    }
}

fn record_of(it: &JobFiles) -> JobRecord {
    it.cluster.job(JOB).expect("known")
}

fn change(it: &JobFiles, change: impl FnOnce(&mut JobRecord)) -> Result<JobRecord> {
    let record = it.cluster.change_job(JOB, change).context("the job has another home")?;
    store::commit(&it.cluster)?;
    Ok(record)
}

/// Makes this node the home of a new run.
fn adopt(it: &JobFiles, next: JobRecord) -> Result<JobRecord> {
    it.cluster.state().jobs.merge(next);
    change(it, |_| ())
}

fn note_start(it: &JobFiles) -> Result<JobRecord> {
    change(it, |now| assert!(now.note(Event::Started { pid: 2 })))
}

impl Nodes {
    /// Each node has the disk at one of these paths.
    pub(super) fn new(disks: [&Path; 2], socket: PathBuf) -> Arc<Self> {
        let node = |slot| {
            format!("[[node]]\nslot={slot}\nname=\"node{0}\"\naddr=\"10.0.0.{0}\"\n", slot + 1)
        };
        let text = format!("[holon]\nencryption=\"plain\"\n{}", SLOTS.map(node).concat());
        let places = SLOTS.map(|slot| {
            let config = Config::parse(&text, &format!("node{}", slot + 1)).expect("valid");
            (config, disks[slot as usize].join("lib/holon"))
        });
        let (_listener, pid) = (UnixListener::bind(&socket).expect("bound"), std::process::id());
        let instance = Instance { job: JOB, restarts: 0 };
        let init = InitHandle::connect(instance, 0, pid.cast_signed(), socket).expect("connected");
        let device = Device::from_fd(File::open("/dev/null").expect("there").into());
        Arc::new(Self { places, init: init.into(), device: device.into(), state: Mutex::default() })
    }

    pub(super) fn daemon(&self, slot: u32) -> Option<Arc<JobFiles>> {
        let state = self.state.lock();
        state.daemons[slot as usize].clone().filter(|_| !state.is_dead[slot as usize])
    }

    /// The node that is making a call, and whether its daemon has died.
    pub(super) fn caller(&self) -> (u32, bool) {
        let state = self.state.lock();
        (state.current, state.is_dead[state.current as usize])
    }

    pub(super) fn kill(&self, slot: u32) {
        self.state.lock().is_dead[slot as usize] = true;
    }

    pub(super) fn has_dead(&self) -> bool {
        let state = self.state.lock();
        state.daemons.iter().zip(state.is_dead).any(|(it, is_dead)| it.is_some() && is_dead)
    }

    fn tell(&self, text: &str) {
        let told = &mut self.state.lock().told;
        if !told.contains(text) {
            *told += &format!("{text}\n");
        }
    }

    pub(super) fn told(&self) -> String {
        self.state.lock().told.clone()
    }

    pub(super) fn forget_told(&self) {
        self.state.lock().told.clear();
    }

    fn as_node<T>(&self, slot: u32, work: impl FnOnce() -> T) -> T {
        let previous = std::mem::replace(&mut self.state.lock().current, slot);
        let result = work();
        self.state.lock().current = previous;
        result
    }

    /// Runs the code of a daemon. Nobody gets its result if it dies.
    fn on<T>(&self, slot: u32, work: impl FnOnce(&Arc<JobFiles>) -> Result<T>) -> Result<T> {
        let find = || self.daemon(slot).with_context(|| format!("node{} is down", slot + 1));
        let result = find().and_then(|it| self.as_node(slot, || work(&it)));
        find().and(result)
    }

    /// Closes the descriptors of the daemons that have died.
    pub(super) fn bury(&self) {
        for slot in SLOTS.into_iter().filter(|slot| self.daemon(*slot).is_none()) {
            let Some(it) = self.state.lock().daemons[slot as usize].take() else { continue };
            self.state.lock().witnesses[slot as usize] = it.jobs.witnesses.descriptors();
            it.cluster.handlers.clear();
            self.as_node(slot, || drop(it));
            self.daemon(1 - slot).inspect(|peer| _ = peer.cluster.state().up.remove(&slot));
        }
    }

    /// Must follow [`Self::bury`] if the node has lost power.
    pub(super) fn forget_descriptors(&self, slot: u32) {
        self.state.lock().witnesses[slot as usize].clear();
    }

    /// Starts a node's daemon, unless it runs.
    pub(super) fn boot(self: &Arc<Self>, slot: u32) {
        if self.daemon(slot).is_some() {
            return;
        }
        self.state.lock().is_dead[slot as usize] = false;
        let (config, state_dir) = &self.places[slot as usize];
        let it = self.as_node(slot, || {
            let is_first = !state_dir.exists();
            fs::create_dir_all(state_dir).expect("created");
            let node = Node::new(config.clone(), Err("no module".into()), state_dir);
            let cluster = Cluster::new(&Arc::new(node));
            cluster.set_listener(Arc::new(Deaf));
            agreement::fake::install(&cluster);
            if !is_first {
                store::load(&cluster);
            }
            JobFiles::new(&Jobs::new(&cluster))
        });
        it.jobs.witnesses.adopt(std::mem::take(&mut self.state.lock().witnesses[slot as usize]));
        let this = self.clone();
        let peers = move |to: u32, request: &[u8], blob: &[u8]| {
            let envelope = Envelope { from: slot, blob: blob.into() };
            let reply = this.daemon(slot).and_then(|_| {
                this.on(to, |it| Ok(it.cluster.handlers.handle(request, envelope))).ok()
            });
            reply.ok_or(CallError::Down)
        };
        assert!(it.cluster.fake_peers.set(Box::new(peers)).is_ok());
        if let Some(peer) = self.daemon(1 - slot) {
            peer.cluster.state().up.insert(slot);
            it.cluster.state().up.insert(1 - slot);
        }
        self.state.lock().daemons[slot as usize] = Some(it);
    }

    pub(super) fn has_record(&self) -> bool {
        SLOTS
            .into_iter()
            .filter_map(|slot| self.daemon(slot))
            .any(|it| it.cluster.job(JOB).is_some())
    }

    /// Gives all daemons the job's newest record, and returns it.
    pub(super) fn exchange(&self) -> JobRecord {
        let all = Vec::from_iter(SLOTS.into_iter().filter_map(|slot| self.daemon(slot)));
        let records = all.iter().filter_map(|it| it.cluster.job(JOB));
        let newest =
            records.reduce(|one, other| if other.is_newer_than(&one) { other } else { one });
        let newest = newest.expect("a node is up");
        newest.results_note().inspect(|note| self.tell(note));
        for it in all {
            it.cluster.state().jobs.merge(newest.clone());
            it.node.events.after(0).0.iter().flat_map(|it| &it.reason).for_each(|it| self.tell(it));
        }
        newest
    }

    /// The periodic work of all daemons.
    pub(super) fn tick(&self) {
        for slot in SLOTS {
            let _ = self.on(slot, |it| {
                store::write(&it.cluster);
                witnesses::tick(&it.jobs);
                tick(it);
                Ok(())
            });
        }
    }

    /// Replaces the first node's record of writes.
    pub(super) fn set_writes(&self, writes: Option<Writes>) {
        if let Some(it) = self.daemon(0) {
            *it.carried.fixed_writes.lock() = writes;
        }
    }

    /// Starts the job's command, and returns where it finds its files.
    pub(super) fn start(&self, record: JobRecord) -> Result<PathBuf> {
        self.on(record.home, |it| {
            let mounts = mounts_for_start(&it.jobs, &adopt(it, record)?)?;
            let view = enter(it, &mounts);
            note_start(it).map(|_| view)
        })
    }

    fn candidate(&self, record: JobRecord) -> Candidate {
        Candidate {
            record,
            init: self.init.clone(),
            device: self.device.clone(),
            nfs: Vec::new(),
            software: Default::default(),
            environments: Default::default(),
            is_exported: false,
            plan: None,
            frozen_links: Vec::new().into(),
            remote_sockets: Default::default(),
            written_elsewhere: Vec::new(),
            written: Vec::new(),
            companions: Vec::new(),
            is_member: false,
        }
    }

    /// Moves the job's files, up to the point from which its processes run on the other node.
    pub(super) fn depart(&self, from: u32) -> Result<PathBuf> {
        let to = 1 - from;
        self.on(from, |it| {
            let job = self.candidate(record_of(it));
            let carried = moving::directories(&job);
            let record = change(it, |now| (now.moving_to, now.carried) = (Some(to), carried))?;
            ensure!(self.daemon(from).is_some(), "it has died");
            let view = self.on(to, |target| {
                store::commit(&target.cluster)?;
                moving::prepare(target, &record).map(|mounts| enter(target, &mounts))
            })?;
            let mut departure =
                Departure::begin(it, &job, (&record, to), &|_| ()).map_err(|it| it.error)?;
            calls::pause();
            departure.finish().map_err(|it| it.error)?;
            Ok(view)
        })
    }

    /// Gives a move up.
    pub(super) fn stay(&self, home: u32) -> Result<()> {
        self.on(home, |it| {
            moving::resume_originals(it, &record_of(it));
            change(it, JobRecord::cancel_move).map(drop)
        })
    }

    /// Completes a move.
    pub(super) fn hand_over(&self, from: u32) -> Result<()> {
        let to = 1 - from;
        let before = self.on(from, |it| {
            let record = record_of(it);
            if record.moving_to.is_some() {
                moving::hold_locks(it, &record);
                ensure!(moving::sync_originals(it, &record), "its files are not safe yet");
            }
            Ok(record)
        })?;
        self.on(to, |it| {
            if record_of(it).moving_to.is_none() {
                return Ok(store::commit(&it.cluster)?);
            }
            let carried = moving::after_arrival(it, &before);
            let mut next = JobRecord { home: to, moving_to: None, carried, ..before };
            assert!(next.note(Event::Moved));
            moving::resume_originals(it, &next);
            adopt(it, next).map(drop)
        })
    }

    /// Saves the job's directory in `file`.
    pub(super) fn checkpoint(&self, home: u32, taken: String, file: File) -> Result<Reader> {
        self.on(home, |it| {
            let job = self.candidate(record_of(it));
            let (mut writer, carried) =
                (Writer::create(Box::new(file.try_clone()?))?, &job.record.carried[0]);
            let (tree, pass) = (survey::tree(it, &job, carried)?, Pass::new(&job, true));
            let listing = pass.map_err(|it| it.error)?.with_scan(carried, |scan| {
                Scanner::default().scan(&tree, scan, &mut |it| save_content(&mut writer, it))
            })?;
            // A stored checkpoint must have `/etc`, for which an empty directory will do.
            writer.section(ETC, &entries(listing.clone().into_iter().take(1).collect()))?;
            let directory = StoredDirectory {
                path: carried.path.clone(),
                node: carried.node.map(|slot| it.node.config.name(slot)),
                is_partial: carried.is_partial,
                restrictions: carried.restrictions,
                entries: entries(listing),
            };
            writer.section(
                FILES,
                &StoredFiles { directories: vec![directory], ..Default::default() },
            )?;
            writer.commit()?;
            let number = job.record.checkpoints.number() + 1;
            change(it, |now| {
                now.checkpoints.last = Some(Stored { number, taken, ..Stored::default() })
            })?;
            Reader::open(file, None, &|_, _| ())
        })
    }

    /// Restores the last checkpoint, and returns where the job finds its files.
    pub(super) fn restore(&self, home: u32, reader: &Reader) -> Result<PathBuf> {
        self.on(home, |it| {
            let lost = record_of(it);
            let next = adopt(it, lost.next_run(home, lost.checkpoints.last.clone()))?;
            let files = Files::read(reader, &next.account, Audience::Cluster)?;
            let mounts = files.place(it, reader, JOB, &|line| self.tell(&line))?;
            let view = enter(it, &mounts);
            note_start(it).map(|_| view)
        })
    }

    /// Handles the exit of the job's last process.
    pub(super) fn end(&self, home: u32) -> Result<()> {
        self.on(home, |it| {
            if record_of(it).state().is_over() {
                return Ok(store::commit(&it.cluster)?);
            }
            durable::sync(&it.jobs, &record_of(it));
            if record_of(it).sync_error().is_some() {
                return change(it, |now| now.forge().state = JobState::Lost).map(drop);
            }
            assert!(it.jobs.deliver_results.get().expect("registered")(JOB));
            change(it, |now| now.forge().state = JobState::Ended).map(drop)
        })
    }

    /// Records on the node `by` that the job will not run again.
    pub(super) fn give_up(&self, by: u32) -> Result<()> {
        self.on(by, |it| {
            it.cluster.state().jobs.change(JOB, |now| now.forge().state = JobState::Lost);
            Ok(store::commit(&it.cluster)?)
        })
    }

    /// `clusterctl files recover job-N`, for the copy on `holder`.
    pub(super) fn recover(&self, holder: u32) -> Result<()> {
        self.on(0, |it| {
            let note = it.cluster.call(holder, &RetryWriteBack { job: JOB }, ACTION_TIME);
            note.map_err(|it| anyhow!("{it}"))?.inspect(|note| self.tell(note));
            Ok(())
        })
    }

    /// `clusterctl job fetch N`, likewise.
    pub(super) fn fetch(&self, holder: u32, to: &Path) -> Result<()> {
        self.on(0, |it| {
            let (record, to) = (record_of(it), to.as_os_str().into());
            let request = FetchDirectory { job: JOB, index: 0, to, user: record.account.clone() };
            it.cluster.call(holder, &request, ACTION_TIME)?;
            let request = ReleaseResults { record, index: 0, note: "fetched".into() };
            Ok(it.cluster.call(holder, &request, ACTION_TIME)?)
        })
    }
}
