//! Runs the daemons' work under faults.

use super::super::ancestor::time_of;
use super::calls::{Call, Kind, Stop, Worker};
use super::disks::{self, Disk};
use super::nodes::{Nodes, SLOTS};
use super::programs::{self, Action, Programs, Who, OUTSIDE};
use crate::host::time::BOOTED;
use crate::host::users::{account, Account};
use crate::job::writes::{id_of, Evidence, FileId, Writes};
use holon_filetree::Time;
use holon_simkit::Rng;
use nix::errno::Errno;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::{chown, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The messages of the daemons that are not among the steps yet.
struct Journal(Mutex<Vec<String>>);

static JOURNAL: Journal = Journal(Mutex::new(Vec::new()));

impl log::Log for Journal {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        self.0.lock().push(format!("    holond: {}", record.args()));
    }

    fn flush(&self) {}
}

/// What all seeds share.
pub(super) struct Rig {
    worker: Worker,
    pub(super) nodes: Arc<Nodes>,
    /// That of each node, and a second one of the first.
    disks: [Disk; 3],
    /// It has the files that no fault concerns.
    pub(super) spare: Disk,
    clock: File,
    pub(super) user: Account,
}

impl Rig {
    pub(super) fn new(top: &Path) -> nix::Result<Self> {
        let top = Disk::mount(top.into()).top;
        let [first, second, home, spare] =
            ["node1", "node2", "home", "spare"].map(|name| Disk::mount(top.join(name)));
        let user = account("nobody").expect("everywhere");
        // This fails in a user namespace.
        nix::unistd::chown(&spare.top, Some(user.uid.into()), None)?;
        log::set_logger(&JOURNAL).expect("the only one");
        log::set_max_level(log::LevelFilter::Debug);
        Ok(Self {
            worker: Worker::start()?,
            nodes: Nodes::new([&first.top, &second.top], top.join("init")),
            disks: [first, second, home],
            spare,
            clock: File::create(top.join("clock")).expect("created"),
            user,
        })
    }

    /// The time of day, which lies between all earlier and all later changes.
    pub(super) fn now(&self) -> String {
        jiff::Timestamp::try_from(disks::distinct_time(&self.clock)).expect("valid").to_string()
    }
}

/// What happens at a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blow {
    Error(Errno),
    /// The daemon that makes the call dies.
    Kill,
    PowerCut,
    /// The user changes a file just before it.
    Race,
}

/// The fault during one piece of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It strikes after so many calls.
    At(u64, Blow),
    /// A sync fails after so many others.
    Sync(u64),
    /// The disk of the original, or that of a node, has room for so many pages.
    Full(Option<u32>, u64),
}

/// The circumstances of a seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    /// Whether the job and the user have no file in common.
    pub(super) are_apart: bool,
    /// Whether the original is on another file system than the store.
    pub(super) has_home_disk: bool,
    /// Whether the job has the directory as an ordinary job would, which never rolls back in place.
    pub(super) is_partial: bool,
    /// One event in so many is dropped, or none for 0.
    pub(super) drops_one_in: u64,
    /// Whether there is a record of writes at all.
    pub(super) has_record: bool,
}

/// What the kernel has reported of the job's writes to the original.
#[derive(Clone, Default)]
pub(super) struct Record {
    files: BTreeMap<FileId, Evidence>,
    has_gap: bool,
}

impl Record {
    /// Counts from a new checkpoint.
    pub(super) fn mark(&mut self) {
        self.files.values_mut().for_each(|it| (it.is_written, it.may_be_written) = (false, false));
        self.has_gap = false;
    }

    fn note(&mut self, file: FileId, is_write: bool) {
        let it = self.files.entry(file).or_default();
        it.is_written |= is_write;
        it.is_own |= is_write;
        it.may_be_written = true;
    }

    /// Counts a file that the daemon has written as the job's.
    fn credit(&mut self, file: FileId, is_undone: bool) {
        let is_written = !is_undone;
        self.files.insert(file, Evidence { is_written, is_own: true, may_be_written: false });
        self.has_gap |= is_written;
    }

    fn writes(self) -> Writes {
        Writes::by_file(move |file| {
            let it = self.files.get(&file).copied().unwrap_or_default();
            Evidence { may_be_written: it.may_be_written || self.has_gap, ..it }
        })
    }
}

pub(super) struct World<'a> {
    pub(super) rig: &'a Rig,
    pub(super) setting: Setting,
    pub(super) rng: Rng,
    pub(super) original: PathBuf,
    pub(super) programs: Programs,
    /// The node on which the job runs, and where it has its directory.
    pub(super) run: Option<(u32, PathBuf)>,
    /// Whether a node is without power.
    pub(super) is_down: [bool; 2],
    /// When the first node has last booted, unless that was before the seed.
    booted: Option<Time>,
    pub(super) record: Record,
    /// The calls of the work that may have faults.
    pub(super) calls: u64,
    /// A further fault, for the call with this number.
    pub(super) forced: Option<(u64, Blow)>,
    pub(super) shows_calls: bool,
    pub(super) steps: Vec<String>,
    /// The rare things that have happened.
    pub(super) cases: BTreeSet<&'static str>,
}

/// The state of one piece of work.
#[derive(Default)]
struct Progress {
    may_fail: bool,
    fault: Option<Fault>,
    calls: u64,
    syncs: u64,
    was_mkdir: bool,
    cut: Option<u32>,
}

impl<'a> World<'a> {
    pub(super) fn new(rig: &'a Rig, setting: Setting, mut rng: Rng) -> Self {
        let home = rig.disks[if setting.has_home_disk { 2 } else { 0 }].top.join("user");
        let original = home.join("work");
        for path in [&home, &original, original.join(OUTSIDE).parent().expect("a directory")] {
            fs::create_dir(path).expect("created");
            chown(path, Some(rig.user.uid), Some(rig.user.gid)).expect("given");
        }
        let programs = Programs::new(rig.user.clone(), Rng::new(rng.draw()), setting.are_apart);
        let (run, is_down, booted, record, calls, forced, shows_calls, steps, cases) =
            Default::default();
        Self {
            rig,
            setting,
            rng,
            original,
            programs,
            run,
            is_down,
            booted,
            record,
            calls,
            forced,
            shows_calls,
            steps,
            cases,
        }
    }

    pub(super) fn log(&mut self, step: impl Into<String>) {
        self.steps.append(&mut JOURNAL.0.lock());
        self.steps.push(step.into());
    }

    pub(super) fn has(&self, case: &str) -> bool {
        self.cases.contains(case)
    }

    /// Whether a call of a daemon has failed, or a daemon has died at one.
    pub(super) fn has_interrupted_work(&self) -> bool {
        ["failed call", "failed sync", "crash at a call"].iter().any(|it| self.has(it))
    }

    pub(super) fn works_in_original(&self) -> bool {
        self.run.as_ref().is_some_and(|it| it.1 == self.original)
    }

    /// Has a program change a file, if it runs.
    pub(super) fn act(&mut self, who: Who, action: Option<Action>) {
        let top = match (who, &self.run) {
            (Who::Job, Some((_, view))) => view.clone(),
            (Who::User, _) if !self.is_down[0] => self.original.clone(),
            _ => return,
        };
        let action = action.unwrap_or_else(|| Action::draw(&mut self.rng));
        let mut deed = self.programs.act(who, &top, action);
        if who == Who::Job && top == self.original && !deed.events.is_empty() {
            if self.rng.one_in(self.setting.drops_one_in) {
                self.cases.insert("dropped event");
                // The daemon does not always learn of the loss.
                self.record.has_gap |= self.rng.coin();
                deed.text += ", without an event";
            } else {
                deed.events
                    .into_iter()
                    .for_each(|(file, is_write)| self.record.note(file, is_write));
            }
        }
        self.log(deed.text);
    }

    /// Runs work of the daemons that no fault disturbs.
    pub(super) fn quietly<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Arc<Nodes>) -> T + Send + 'static,
    ) -> T {
        self.serve(&mut Progress::default(), work)
    }

    /// Runs work of the daemons with a fault, and restarts those that it has killed.
    pub(super) fn perform<T: Send + 'static>(
        &mut self,
        (name, fault): (&str, Option<Fault>),
        work: impl FnOnce(&Arc<Nodes>) -> anyhow::Result<T> + Send + 'static,
    ) -> Option<T> {
        let full = match fault {
            Some(Fault::Full(slot, pages)) => {
                let home = if self.setting.has_home_disk { 2 } else { 0 };
                let disk = &self.rig.disks[slot.unwrap_or(home) as usize];
                self.log(format!("{} has room for {pages} pages", disk.top.display()));
                self.programs.cache.forget_removed();
                disk.limit(Some(pages));
                Some(disk)
            }
            _ => None,
        };
        let is_restore = name.starts_with("restore");
        self.log(name);
        let mut progress = Progress { may_fail: true, fault, ..Progress::default() };
        let before = programs::files(&self.original);
        let result = self.serve(&mut progress, work);
        full.inspect(|disk| disk.limit(None));
        if let Err(error) = &result {
            self.log(format!("    it fails: {error:#}"));
        }
        // A file that the user has changed in a race is credited too. The promises hold even then.
        let after = programs::files(&self.original);
        for name in after.keys().filter(|it| before.get(*it) != after.get(*it)) {
            let file = id_of(&self.original.join(name).metadata().expect("there"));
            self.record.credit(file, is_restore);
        }
        match progress.cut {
            Some(slot) => self.cut_power(slot),
            None if self.rig.nodes.has_dead() => {
                self.restart_daemons();
                // A daemon that has died before it stored the record would wait for the other.
                if !self.rig.nodes.has_record() {
                    self.boot();
                }
            }
            None => {}
        }
        result.ok()
    }

    fn serve<T: Send + 'static>(
        &mut self,
        progress: &mut Progress,
        work: impl FnOnce(&Arc<Nodes>) -> T + Send + 'static,
    ) -> T {
        let (rig, nodes) = (self.rig, self.rig.nodes.clone());
        nodes.set_writes(self.setting.has_record.then(|| self.record.clone().writes()));
        rig.now();
        let booted = self.booted;
        let work = move || {
            BOOTED.set(booted);
            work(&nodes)
        };
        let result = rig.worker.run(work, |stop| match stop {
            Stop::Call(call) => self.answer(&call, progress),
            Stop::Pause => {
                // On a full disk, the programs would write only parts of their lines.
                if !matches!(progress.fault, Some(Fault::Full(..))) && self.rng.one_in(3) {
                    self.cases.insert("change between two passes");
                    self.act(Who::Job, None);
                }
                Ok(())
            }
        });
        rig.now();
        self.steps.append(&mut JOURNAL.0.lock());
        result
    }

    fn answer(&mut self, call: &Call, progress: &mut Progress) -> nix::Result<()> {
        // The message of a panic must get through.
        if matches!(call.fd, Some(1 | 2)) {
            return Ok(());
        }
        let (slot, is_dead) = self.rig.nodes.caller();
        if is_dead {
            return Err(Errno::EIO);
        }
        let blow = self.blow(call, progress);
        if blow.is_some() || self.shows_calls {
            let blow = blow.map_or(String::new(), |it| format!("{it:?} at "));
            self.log(format!(
                "    node{}: {blow}{} {}",
                slot + 1,
                call.name,
                call.target().display()
            ));
        }
        let mut error = None;
        match blow {
            Some(Blow::Error(errno)) => {
                self.cases.insert(if call.name.contains("sync") {
                    "failed sync"
                } else {
                    "failed call"
                });
                error = Some(errno);
            }
            Some(Blow::Kill | Blow::PowerCut) => {
                self.cases.insert("crash at a call");
                progress.cut = (blow == Some(Blow::PowerCut)).then_some(slot);
                self.rig.nodes.kill(slot);
                return Err(Errno::EIO);
            }
            Some(Blow::Race) if !matches!(progress.fault, Some(Fault::Full(..))) => {
                self.cases.insert("race");
                let action = self.rng.coin().then_some(Action::Open);
                self.act(Who::User, action);
            }
            _ => {}
        }
        self.programs.cache.follow(call, &self.rig.disks.each_ref().map(|it| it.device), error)
    }

    /// Counts a call, and tells what is to happen at it.
    fn blow(&mut self, call: &Call, progress: &mut Progress) -> Option<Blow> {
        // How often a store has to try for a free name depends on the clock.
        let is_mkdir = call.name == "mkdir";
        if std::mem::replace(&mut progress.was_mkdir, is_mkdir) && is_mkdir || !progress.may_fail {
            return None;
        }
        let is_sync = matches!(call.kind, Kind::SyncFile | Kind::SyncDisk);
        let drawn = match progress.fault {
            Some(Fault::At(count, blow)) if count == progress.calls => Some(blow),
            Some(Fault::Sync(count)) if is_sync && count == progress.syncs => {
                Some(Blow::Error(Errno::EIO))
            }
            _ => None,
        };
        let forced = self.forced.filter(|it| it.0 == self.calls).map(|it| it.1);
        (progress.calls, progress.syncs) =
            (progress.calls + 1, progress.syncs + u64::from(is_sync));
        self.calls += 1;
        forced.or(drawn)
    }

    /// Starts the daemons of the nodes that have power. They recover at their first tick.
    pub(super) fn restart_daemons(&mut self) {
        let is_down = self.is_down;
        self.quietly(move |nodes| {
            nodes.bury();
            SLOTS.into_iter().filter(|it| !is_down[*it as usize]).for_each(|it| nodes.boot(it));
        });
    }

    /// Gives power to the node that has none.
    pub(super) fn boot(&mut self) {
        if self.is_down[0] {
            self.booted = Some(time_of(&self.rig.now()));
        }
        if self.is_down.contains(&true) {
            self.log("the node boots");
            self.is_down = [false; 2];
            self.restart_daemons();
        }
    }

    /// Makes the disks of a node lose what is not durable.
    pub(super) fn lose_cache(&mut self, slot: u32) {
        let [first, second, home] = self.rig.disks.each_ref().map(|it| it.device);
        let devices = if slot == 0 { [first, home] } else { [second; 2] };
        self.programs.cache.cut_power(&devices, &mut self.rng);
    }

    pub(super) fn cut_power(&mut self, slot: u32) {
        self.log(format!("node{} loses power", slot + 1));
        self.cases.insert("power cut");
        self.rig.nodes.kill(slot);
        if self.run.as_ref().is_some_and(|it| it.0 == slot) {
            self.stop_run();
        }
        if slot == 0 {
            self.programs.close(Who::User);
            self.record.has_gap = true;
            self.cases.extend(self.has("lost run").then_some("leftovers lose power"));
        }
        self.lose_cache(slot);
        self.is_down[slot as usize] = true;
        self.restart_daemons();
        self.rig.nodes.forget_descriptors(slot);
        // A node that has been down lacks the newest record, and would wait for the other.
        if self.is_down == [true; 2] {
            self.boot();
        }
    }

    pub(super) fn stop_run(&mut self) {
        self.run = None;
        self.programs.close(Who::Job);
    }

    /// The disk of the job's directory fails to write what is pending.
    pub(super) fn fail_disk(&mut self) {
        let Some((_, view)) = &self.run else { return };
        let device = view.metadata().expect("there").dev();
        if self.programs.cache.fail_to_write(device, None) {
            self.cases.insert("write error in the background");
        }
        self.log("the job's disk fails to write");
    }
}

impl Drop for World<'_> {
    fn drop(&mut self) {
        SLOTS.into_iter().for_each(|slot| self.rig.nodes.kill(slot));
        if !std::thread::panicking() {
            self.quietly(|nodes| nodes.bury());
            SLOTS.into_iter().for_each(|slot| self.rig.nodes.forget_descriptors(slot));
            self.rig.nodes.forget_told();
            self.rig.disks.iter().chain([&self.rig.spare]).for_each(Disk::erase);
        }
    }
}
