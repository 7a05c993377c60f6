//! The life of one job, as a seed draws it.

use super::judge::{Broken, Judge};
use super::nodes::{JOB, SLOTS};
use super::programs::{self, Action, Who};
use super::world::{Blow, Fault, Rig, Setting, World};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::files::Location;
use crate::cluster::record::{tests::record, JobRecord, JobState};
use holon_api::request::Restart;
use holon_checkpoint_file::Reader;
use holon_simkit::Rng;
use nix::errno::Errno;
use std::sync::Arc;

pub(super) const BLOWS: [Blow; 5] =
    [Blow::Error(Errno::EIO), Blow::Kill, Blow::PowerCut, Blow::Race, Blow::Error(Errno::ENOSPC)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Act(Who),
    Hold(Action),
    /// The user adds to a file, and the job then appends to one or packs it.
    Feed,
    Sync,
    Checkpoint,
    Move,
    /// The run is stopped, as by `clusterctl restore`.
    Stop,
    PowerCut,
    DiskError,
    Expire,
}

/// The faults that a seed has. With one kind at a time, more seeds get far enough to meet it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Weather {
    Calm,
    Calls,
    Syncs,
    FullDisks,
    Races,
    Mixed,
}

pub(super) struct Trial<'a> {
    pub(super) world: World<'a>,
    judge: Judge,
    weather: Weather,
    /// The steps from which it draws.
    menu: Vec<Step>,
    checkpoint: Option<Arc<Reader>>,
}

fn menu(rng: &mut Rng, weather: Weather) -> Vec<Step> {
    let mut all = vec![Step::Act(Who::Job); 6];
    all.extend([Step::Act(Who::User), Step::Act(Who::User), Step::Sync, Step::Move]);
    let has_checkpoints = rng.coin();
    for (is_chosen, steps) in [
        (has_checkpoints, &[Step::Checkpoint, Step::Stop, Step::Stop][..]),
        (rng.one_in(if has_checkpoints { 3 } else { 2 }), &[Step::PowerCut]),
        (rng.coin(), &[Step::Feed, Step::Feed]),
        (rng.one_in(3), &[Step::Hold(Action::Open), Step::Hold(Action::WriteHeld)]),
        (rng.one_in(6), &[Step::Hold(Action::Map), Step::Hold(Action::WriteHeld)]),
        (rng.one_in(4), &[Step::Expire]),
        (matches!(weather, Weather::Syncs | Weather::Mixed), &[Step::DiskError]),
    ] {
        all.extend(steps.iter().filter(|_| is_chosen));
    }
    all
}

impl<'a> Trial<'a> {
    pub(super) fn new(rig: &'a Rig, seed: u64) -> Self {
        use Weather::*;
        let mut rng = Rng::new(seed);
        let setting = Setting {
            are_apart: rng.coin(),
            has_home_disk: !rng.one_in(3),
            is_partial: rng.one_in(8),
            drops_one_in: rng.pick(&[0, 0, 3]),
            has_record: !rng.one_in(10),
        };
        let weather = rng.pick(&[Calm, Calm, Calls, Calls, Syncs, FullDisks, Races, Mixed]);
        let menu = menu(&mut rng, weather);
        let mut world = World::new(rig, setting, rng);
        world.log(format!("{weather:?}, {setting:?}"));
        Self { world, judge: Judge::default(), weather, menu, checkpoint: None }
    }

    pub(super) fn run(&mut self) -> Result<(), Broken> {
        self.begin()?;
        for _ in 0..self.world.rng.between(4, 14) {
            let step = self.world.rng.pick(&self.menu);
            self.take(step)?;
            self.maybe_boot();
            if self.world.run.is_none() && !self.revive()? {
                return self.conclude();
            }
        }
        while !self.end()? && self.revive()? {}
        self.conclude()
    }

    fn begin(&mut self) -> Result<(), Broken> {
        let world = &mut self.world;
        let carried = vec![Carried::new(&world.original, 0, world.setting.is_partial)];
        // The job's input is the user's, unless they keep apart.
        world.run = Some((0, world.original.clone()));
        for _ in 0..world.rng.between(2, 5) {
            let is_jobs = world.setting.are_apart && !world.rng.one_in(3);
            world.act(if is_jobs { Who::Job } else { Who::User }, Some(Action::Rewrite));
        }
        world.programs.sync(&world.original);
        world.programs.changed_by_user.clear();
        world.record = Default::default();
        let job = JobRecord {
            account: world.rig.user.clone(),
            started: world.rig.now(),
            restart: Restart::Exec,
            files: Location::Portable,
            carried,
            ..record(JOB, 0).in_state(JobState::Starting)
        };
        world.restart_daemons();
        world.quietly(|nodes| nodes.start(job)).expect("started");
        world.rig.nodes.exchange();
        match self.menu.contains(&Step::Checkpoint) && !self.world.rng.one_in(4) {
            true => self.take(Step::Checkpoint),
            false if self.world.rng.one_in(3) => self.take(Step::Move),
            false => Ok(()),
        }
    }

    /// Draws the fault for work that makes about so many calls.
    fn fault(&mut self, calls: u64) -> Option<Fault> {
        use Weather::*;
        let rng = &mut self.world.rng;
        let fault = match self.weather {
            _ if rng.one_in(3) => return None,
            Mixed => rng.pick(&[Calls, Syncs, FullDisks, Races]),
            weather => weather,
        };
        match fault {
            Calls => Some(Fault::At(rng.below(calls), rng.pick(&BLOWS))),
            Syncs => Some(Fault::Sync(rng.below(calls / 3))),
            FullDisks => {
                Some(Fault::Full(rng.pick(&[None, None, None, Some(0), Some(1)]), rng.below(10)))
            }
            Races => Some(Fault::At(rng.below(calls), Blow::Race)),
            Calm | Mixed => None,
        }
    }

    fn take(&mut self, step: Step) -> Result<(), Broken> {
        let world = &mut self.world;
        let Some((home, view)) = world.run.clone() else { return Ok(()) };
        match step {
            Step::Act(who) => world.act(who, None),
            Step::Hold(action) => world.act(Who::User, Some(action)),
            Step::Feed => {
                world.act(Who::User, Some(Action::Append));
                let action = world.rng.pick(&[Action::Append, Action::Pack]);
                world.act(Who::Job, Some(action));
            }
            Step::Sync => {
                world.log("the job syncs");
                world.programs.sync(&view);
            }
            Step::Checkpoint => self.save(home),
            Step::Move if !world.is_down.contains(&true) => return self.relocate(home),
            Step::Stop if self.checkpoint.is_some() => {
                world.log("the run is stopped");
                world.stop_run();
            }
            Step::PowerCut => {
                let slot = world.rng.pick(&[home, home, 1 - home]);
                world.cut_power(slot);
            }
            Step::DiskError => world.fail_disk(),
            Step::Expire if !world.is_down.contains(&true) => self.judge.expire(world),
            Step::Move | Step::Stop | Step::Expire => {}
        }
        Ok(())
    }

    fn save(&mut self, home: u32) {
        let world = &mut self.world;
        world.log("checkpoint");
        let (taken, file) =
            (world.rig.now(), tempfile::tempfile_in(&world.rig.spare.top).expect("made"));
        let reader = world.quietly(move |nodes| nodes.checkpoint(home, taken, file));
        self.checkpoint = Some(reader.expect("saved").into());
        if world.works_in_original() {
            world.record.mark();
        }
        self.judge.note_checkpoint(world);
    }

    /// Has the nodes exchange their records, and do their periodic work.
    fn tick(&mut self) {
        self.world.rig.nodes.exchange();
        let fault = self.fault(40);
        self.world.perform(("tick", fault), |nodes| {
            nodes.tick();
            Ok(())
        });
        self.world.rig.nodes.exchange();
    }

    fn maybe_boot(&mut self) {
        if self.world.is_down.contains(&true) && self.world.rng.one_in(3) {
            self.world.boot();
            self.tick();
        }
    }

    fn relocate(&mut self, from: u32) -> Result<(), Broken> {
        let (fault, to) = (self.fault(if from == 0 { 40 } else { 100 }), 1 - from);
        let (name, before) =
            (format!("move to node{}", to + 1), programs::files(&self.world.original));
        self.judge.note_move(to);
        let view = self.world.perform((&name, fault), move |nodes| nodes.depart(from));
        self.judge.check_room(&mut self.world, fault, view.is_none(), &before)?;
        let Some(view) = view else {
            self.world.cases.insert("failed move");
            if self.world.run.is_some() {
                self.world.rig.nodes.exchange();
                self.world.quietly(move |nodes| nodes.stay(from)).expect("recorded");
                self.tick();
            }
            return Ok(());
        };
        self.world.stop_run();
        if view == self.world.original {
            self.world.cases.insert("return");
        }
        self.world.run = Some((to, view));
        if self.world.rng.one_in(4) {
            self.world.act(Who::Job, None);
        }
        let mut fault = self.fault(6);
        while self
            .world
            .perform(("hand-over", fault.take()), move |it| it.hand_over(from))
            .is_none()
        {
            if self.world.is_down.contains(&true) {
                // Until a move is confirmed, the job ends with either node.
                self.world.stop_run();
                return Ok(());
            }
            self.world.rig.nodes.exchange();
        }
        self.tick();
        Ok(())
    }

    /// Begins the next run after a loss, or gives the job up and returns false.
    fn revive(&mut self) -> Result<bool, Broken> {
        self.world.cases.insert("lost run");
        self.judge.note_loss();
        while self.world.run.is_none() {
            if self.world.rng.coin() {
                self.world.boot();
            }
            if self.world.rng.one_in(3) {
                self.world.act(Who::User, None);
            }
            let (lost, is_down) = (self.world.rig.nodes.exchange(), self.world.is_down);
            let up = Vec::from_iter(SLOTS.into_iter().filter(|it| !is_down[*it as usize]));
            // After a loss with the original, a restore in place is the likely case.
            let home = if self.world.rng.one_in(3) { self.world.rng.pick(&up) } else { up[0] };
            if lost.state() == JobState::Ended {
                return Ok(false);
            } else if self.world.rng.one_in(8) {
                self.world.log("the job is given up");
                self.world.quietly(move |nodes| nodes.give_up(home)).expect("recorded");
                return Ok(false);
            } else if let Some(reader) = self.checkpoint.clone() {
                self.restore(home, reader)?;
            } else if let Some(home) = lost.node_with_directories(up.into_iter()) {
                self.restart(lost.next_run(home, None));
            }
            self.tick();
        }
        Ok(true)
    }

    fn restore(&mut self, home: u32, reader: Arc<Reader>) -> Result<(), Broken> {
        let (name, fault) = (format!("restore on node{}", home + 1), self.fault(110));
        let world = &mut self.world;
        let before = programs::files(&world.original);
        let view = world.perform((&name, fault), move |nodes| nodes.restore(home, &reader));
        world.run = view.map(|view| (home, view));
        let is_in_place = world.works_in_original();
        if world.run.is_some() {
            world.log(if is_in_place { "    in place" } else { "    in a copy" });
            world.cases.insert(match (is_in_place, home) {
                (true, _) => "rollback in place",
                (false, 0) => "rollback in a copy",
                (false, _) => "takeover",
            });
        }
        self.judge.check_room(world, fault, !is_in_place, &before)
    }

    fn restart(&mut self, next: JobRecord) {
        let (home, fault) = (next.home, self.fault(20));
        let name = format!("restart on node{}", home + 1);
        self.world.cases.insert(if next.has_copy_on(1 - home) {
            "restart without the copy"
        } else {
            "restart"
        });
        let view = self.world.perform((&name, fault), move |nodes| nodes.start(next));
        self.world.run = view.map(|view| (home, view));
    }

    /// Lets the job exit. Returns false if its run is lost before that is recorded.
    fn end(&mut self) -> Result<bool, Broken> {
        let Some((home, view)) = self.world.run.clone() else { return Ok(false) };
        self.world.programs.close(Who::Job);
        self.world.programs.sync(&view);
        self.judge.note_exit(&view);
        let (mut fault, before) = (self.fault(90), programs::files(&self.world.original));
        let first = fault;
        while self.world.perform(("the job ends", fault.take()), move |it| it.end(home)).is_none() {
            if self.world.run.is_none() {
                return Ok(false);
            }
            self.world.rig.nodes.exchange();
        }
        self.world.stop_run();
        let job = self.world.rig.nodes.exchange();
        self.judge.check_room(&mut self.world, first, job.has_conflict(), &before)?;
        self.tick();
        Ok(job.state() == JobState::Ended)
    }

    /// Ends all faults, gets the results as a user would, and judges.
    fn conclude(&mut self) -> Result<(), Broken> {
        self.world.boot();
        if self.world.rig.nodes.exchange().has_copies() && self.world.rng.one_in(3) {
            self.world.act(Who::User, None);
        }
        self.settle();
        let (job, world) = (self.world.rig.nodes.exchange(), &mut self.world);
        self.judge.check_conflict(world, &job)?;
        if let Some(holder) = job.carried[0].copy_on {
            world.log(job.results_note().unwrap_or_default());
            let (name, fault) = ("files recover", self.fault(90));
            let world = &mut self.world;
            if world.rng.coin()
                && world.perform((name, fault), move |it| it.recover(holder)).is_some()
            {
                world.cases.insert("write-back on request");
            }
            self.settle();
        }
        if let Some(holder) = self.world.rig.nodes.exchange().carried[0].copy_on {
            let to = Judge::fetched(&self.world);
            self.world.log("job fetch");
            self.world.cases.insert("fetch");
            self.world.quietly(move |nodes| nodes.fetch(holder, &to)).expect("fetched");
            self.settle();
        }
        if self.world.programs.is_holding(Who::User) {
            self.world.cases.insert("write to an open file");
            self.world.act(Who::User, Some(Action::WriteHeld));
        }
        self.judge.conclude(&mut self.world)
    }

    /// Lets the daemons do what they would do in time. A new one does not wait for a retry.
    fn settle(&mut self) {
        self.world.boot();
        let world = &mut self.world;
        if world.has_interrupted_work() || world.has("full disk") || world.has("race") {
            world.log("the daemons restart");
            SLOTS.into_iter().for_each(|slot| world.rig.nodes.kill(slot));
            world.restart_daemons();
        }
        world.quietly(|nodes| {
            for _ in 0..2 {
                nodes.exchange();
                nodes.tick();
            }
        });
    }
}
