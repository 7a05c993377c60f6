//! Delivers a scenario's results again and again, with a fault at each system call in turn.

use crate::caller::{deliver, recover};
use crate::judge::{succeeds, Broken, Judge, Verdict};
use crate::machine::{Fault, Injection, Process};
use crate::planted::Planted;
use crate::scenario::Scenario;
use crate::tree::STORE;
use crate::user::User;
use holon_filetree::{Outcome, Problem, Store};
use holon_simkit::Rng;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

const FAULTS: [Fault; 18] = {
    use Fault::{Full, Kill, LostWrite, Open, PowerCut, Race, ReadError, WriteError};
    [
        PowerCut, PowerCut, PowerCut, Kill, Kill, WriteError, WriteError, Full, LostWrite,
        ReadError, Race, Race, PowerCut, Kill, Full, LostWrite, Open, Open,
    ]
};

/// What a batch of seeds has reached.
#[derive(Default)]
pub(crate) struct Coverage {
    pub(crate) trials: u64,
    pub(crate) cases: BTreeSet<String>,
}

impl Coverage {
    fn note(&mut self, case: &str, is_reached: bool) {
        if is_reached && !self.cases.contains(case) {
            self.cases.insert(case.into());
        }
    }
}

struct Trial<'a> {
    scenario: &'a Rc<Scenario>,
    fs: Process,
    user: Rc<RefCell<User>>,
    rng: Rng,
    /// Whether an outcome has allowed the job's copy to be deleted.
    is_dropped: bool,
    /// Whether the last attempt has returned an error.
    has_failed: bool,
    coverage: &'a mut Coverage,
}

impl<'a> Trial<'a> {
    /// Starts the machine, on which the user may have worked while the job was away.
    fn new(
        scenario: &'a Rc<Scenario>,
        step: usize,
        bug: Option<Planted>,
        coverage: &'a mut Coverage,
    ) -> Self {
        let mut rng = Rng::new(!scenario.seed);
        let fs = Process::boot(scenario.disk.clone(), scenario.uid, 0, bug);
        let mut user = User::new(scenario, rng.draw());
        let is_spared = scenario.options.is_all_or_nothing && !rng.one_in(4);
        for _ in 0..rng.pick(&[0, 0, 0, 1, 1, 2]) {
            user.act(&fs, if is_spared { &[] } else { &scenario.changed });
        }
        if rng.one_in(10) {
            user.open(&fs, scenario);
        }
        let mut rng = Rng::new(rng.draw() ^ step as u64);
        user.reseed(rng.draw());
        fs.machine.rng.replace(Rng::new(rng.draw()));
        coverage.trials += 1;
        Self {
            scenario,
            fs,
            user: Rc::new(user.into()),
            rng,
            is_dropped: false,
            has_failed: false,
            coverage,
        }
    }

    fn judge<T>(&self, fs: &Process, check: impl FnOnce(Judge<'_>) -> T) -> T {
        check(Judge { scenario: self.scenario, user: &self.user.borrow(), fs })
    }

    /// Makes one attempt. Returns the faults that it has met, and its outcome if it has one.
    fn attempt(&mut self, faults: &[Injection]) -> Verdict<(Vec<Fault>, Option<Outcome>)> {
        let since = self.user.borrow().touched.len();
        let (user, fs, scenario) = (self.user.clone(), self.fs.clone(), Rc::clone(self.scenario));
        let race = Box::new(move |fault| match fault {
            Fault::Open => user.borrow_mut().open(&fs, &scenario),
            _ => user.borrow_mut().interfere(&fs, &scenario),
        });
        let (result, faults) =
            self.fs.with_faults(faults, race, || deliver(&self.fs, self.scenario));
        self.fs.trace(format_args!("RESULT {result:?}"));
        if faults.met.contains(&Fault::PowerCut) {
            self.user.borrow_mut().close(&self.fs, self.scenario, false);
        }
        self.has_failed = result.is_err();
        let is_healthy = faults.met.is_empty() && !faults.has_late_error;
        let result = if is_healthy { Ok(succeeds(result)?) } else { result };
        let outcome = result.ok().filter(|_| !faults.is_dead);
        if let Some(outcome) = &outcome {
            let disk = self.fs.disk().clone();
            let crashed = Process::boot(disk, self.scenario.uid, self.rng.draw(), None);
            crashed.cut_power();
            self.judge(&crashed, |it| it.delivered(outcome, &it.user.touched[since..]))?;
            if is_healthy {
                self.judge(&self.fs, |it| it.completed(outcome))?;
            }
            self.is_dropped |= outcome.is_complete();
            self.note(outcome, &faults.met);
        }
        self.judge(&self.fs, |it| it.old_or_new(false))?;
        Ok((faults.met, outcome))
    }

    fn note(&mut self, outcome: &Outcome, met: &[Fault]) {
        let has = |problem| outcome.problems.iter().any(|it| it.1 == problem);
        for (case, is_reached) in [
            ("complete despite a fault", outcome.is_complete() && !met.is_empty()),
            ("conflict", has(Problem::Conflict)),
            ("directory not empty", has(Problem::NotEmpty)),
            ("in use", has(Problem::InUse)),
            ("kept", outcome.kept.is_some()),
            ("leftover", outcome.leftover.is_some()),
            ("nothing applied", !outcome.is_applied),
            ("set aside", outcome.aside.is_some()),
            ("withheld", !outcome.withheld.is_empty()),
        ] {
            self.coverage.note(case, is_reached);
        }
    }

    /// A fault for the recovery, or for the attempt that follows it.
    fn any_fault(&mut self) -> Injection {
        let (fault, range) = (self.rng.pick(&FAULTS), self.rng.pick(&[4, 12, 40]));
        let factor =
            if matches!(fault, Fault::Race | Fault::Open | Fault::ReadError) { 4 } else { 1 };
        (fault, self.rng.index(range * factor))
    }

    fn write_late(&mut self) {
        let has_written = self.user.borrow_mut().close(&self.fs, self.scenario, true);
        self.coverage.note("late write", has_written);
    }

    /// Checks a first attempt, and what a recovery would make of it.
    fn all_or_nothing(&mut self, met: &[Fault], outcome: Option<&Outcome>) -> Verdict {
        use Fault::{LostWrite, ReadError, WriteError};
        let is_once = matches!(met, [WriteError | ReadError | LostWrite]);
        if outcome.map_or(is_once && self.has_failed, |it| !it.is_applied) {
            self.coverage.note("failed and unchanged", outcome.is_none());
            return self.judge(&self.fs, |it| it.unchanged());
        }
        if outcome.is_some() || !self.user.borrow().touched.is_empty() {
            return Ok(());
        }
        let copy = |seed| {
            Process::boot(self.fs.disk().clone(), self.scenario.uid, seed, self.fs.machine.bug)
        };
        let (recovered, withdrawn) = (copy(0), copy(1));
        let was_complete = !self.has_failed || self.judge(&self.fs, |it| it.is_all_new());
        recovered.disk().consume_errors();
        succeeds(recover(&recovered))?;
        let may_complete = was_complete || !self.scenario.options.is_all_or_nothing;
        if !(may_complete && self.judge(&recovered, |it| it.is_all_new())) {
            self.judge(&recovered, |it| it.unchanged())?;
        }
        if !was_complete && !self.scenario.options.is_all_or_nothing && self.rng.one_in(3) {
            withdrawn.disk().consume_errors();
            succeeds(Store::open(withdrawn.clone(), STORE.as_ref()).and_then(|it| it.withdraw(1)))?;
            succeeds(recover(&withdrawn))?;
            self.judge(&withdrawn, |it| it.unchanged())?;
            self.coverage.note("withdrawn", true);
        }
        Ok(())
    }

    /// Returns false if the first attempt has made too few calls to meet the fault.
    fn run(&mut self, first: Injection) -> Verdict<bool> {
        let mut faults = vec![first];
        if self.rng.one_in(3) {
            faults.push((self.rng.pick(&FAULTS), self.rng.index(10)));
        }
        let (met, mut outcome) = self.attempt(&faults)?;
        let is_undisturbed = met.is_empty() && self.user.borrow().touched.is_empty();
        if let Some(it) = outcome.as_ref().filter(|_| is_undisturbed) {
            self.judge(&self.fs, |judge| judge.undisturbed(it))?;
        }
        self.all_or_nothing(&met, outcome.as_ref())?;
        while outcome.is_none() {
            if self.rng.one_in(4) {
                self.write_late();
            }
            if self.rng.one_in(6) {
                self.user.borrow_mut().interfere(&self.fs, self.scenario);
                self.coverage.note("edit before recovery", true);
            }
            if self.rng.one_in(3) {
                let fault = self.any_fault();
                let (met, result) = self.attempt(&[fault])?;
                self.coverage.note("fault in a retry", !met.is_empty());
                outcome = result;
                continue;
            }
            self.fs.disk().consume_errors();
            succeeds(recover(&self.fs))?;
            self.judge(&self.fs, |it| it.old_or_new(true))?;
            outcome = self.attempt(&[])?.1;
        }
        self.write_late();
        // Whatever the caller has been told must now hold without its help.
        if !self.rng.one_in(4) {
            self.fs.cut_power();
        }
        self.fs.disk().consume_errors();
        let restores = met.is_empty() || self.scenario.keeps_parts() || self.rng.one_in(16);
        self.judge(&self.fs, |it| it.at_rest(self.is_dropped, restores))?;
        self.judge(&self.fs, |it| it.old_or_new(true))?;
        Ok(!met.is_empty())
    }
}

/// A trial that has broken a promise.
pub(crate) struct Failure {
    pub(crate) seed: u64,
    pub(crate) injection: Injection,
    pub(crate) broken: Broken,
}

impl Failure {
    /// Repeats the trial, and prints each system call.
    pub(crate) fn explain(&self) {
        let (scenario, mut coverage) = (Rc::new(Scenario::draw(self.seed)), Coverage::default());
        let mut trial = Trial::new(&scenario, self.injection.1, None, &mut coverage);
        println!("{scenario:?}the user has touched {:?}", trial.user.borrow().touched);
        trial.fs.machine.is_traced.set(true);
        assert!(trial.run(self.injection).is_err(), "seed {} does not repeat", self.seed);
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { seed, injection: (fault, step), broken: Broken(promise, why) } = self;
        write!(f, "seed {seed}, {fault:?} at call {step}: {promise:?}: {why}")
    }
}

/// Draws a scenario and a kind of fault, and injects that at each call that it can meet.
pub(crate) fn sweep(
    seed: u64,
    bug: Option<Planted>,
    coverage: &mut Coverage,
) -> Result<(), Failure> {
    let scenario = Rc::new(Scenario::draw(seed));
    let fault = FAULTS[(seed % FAULTS.len() as u64) as usize];
    for step in 0.. {
        let injection = (fault, step);
        let verdict = Trial::new(&scenario, step, bug, coverage).run(injection);
        if !verdict.map_err(|broken| Failure { seed, injection, broken })? {
            break;
        }
    }
    Ok(())
}
