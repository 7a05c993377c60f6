//! A lender that has connected to the second of two daemons, and has a job of the first.

use super::state::Loan;
use super::steps::Answer;
use super::{depart, relay, tick};
use crate::checkpoint::replicas::disk;
use crate::checkpoint::replicas::state::Work;
use crate::cluster::nodes::machines::tests::describe;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::checkpoints::{Lent, Stored};
use crate::cluster::record::fit::tests::set;
use crate::cluster::record::tests::record;
use crate::cluster::record::{JobRecord, JobState};
use crate::job::lifecycle::{adopt, end};
use crate::job::requests::{SignalJob, SurveyProcesses};
use crate::job_files::copy::listing::{Form, Item};
use crate::job_files::copy::Attributes;
use crate::lending::Lending;
use crate::rpc::{Envelope, ACTION_TIME};
use holon_api::arg::Arg;
use holon_api::loan::{LoanId, LoanReply, LoanRequest, Offer, Step};
use holon_api::request::Restart;
use holon_api::rows::ProcessRow;
use holon_api::Code;
use holon_checkpoint_file::{Content, Writer};
use parking_lot::Mutex;
use serde_json::json;
use std::io::Write;
use std::sync::Arc;

const ID: LoanId = LoanId { job: 900_011, token: 5 };
const UID: u32 = 65534;

struct Lender {
    home: Arc<Lending>,
    entry: Arc<Lending>,
    work: String,
    _directories: [tempfile::TempDir; 3],
}

impl Lender {
    fn new() -> Self {
        let directories = [(); 3].map(|()| tempfile::tempdir().expect("created"));
        let [home, entry] = [0, 1].map(|slot: u32| {
            let directory = directories[slot as usize].path();
            crate::daemon::tests::daemon_storing_in(directory, 3, slot).lending.clone()
        });
        let mut job = JobRecord { restart: Restart::Exec, ..record(ID.job, 0) }
            .forged(|life| life.main_pid = 0);
        job.account.uid = UID;
        job.carried = vec![Carried::new(directories[2].path(), 0, false)];
        job.checkpoints.lent = Some(Lent { run: 0, lender: "desk".into() });
        for (it, peer) in [(&home, entry.clone()), (&entry, home.clone())] {
            let from = it.node.own();
            let deliver = move |_: u32, request: &[u8], blob: &[u8]| {
                Ok(peer.cluster.handlers.handle(request, Envelope { from, blob: blob.into() }))
            };
            assert!(it.cluster.fake_peers.set(Box::new(deliver)).is_ok());
            it.cluster.state().jobs.merge(job.clone());
        }
        let mut outgoing = tempfile::tempfile().expect("created");
        outgoing.write_all(b"checkpoint").expect("written");
        let loan = Loan {
            id: ID,
            run: 0,
            absence: home.jobs.absences.begin(&job),
            links: Default::default(),
            outgoing: Mutex::new(Some(outgoing)),
            incoming: Mutex::default(),
            terms: Mutex::default(),
        };
        loan.absence.lock().leave().expect("no signal");
        home.loans.open.lock().insert(ID.job, Arc::new(loan));
        let work = directories[2].path().display().to_string();
        Self { home, entry, work, _directories: directories }
    }

    fn ask(&self, step: Step, blob: &[u8]) -> Answer {
        relay(&self.entry, UID, LoanRequest::Step(ID, step), blob)
    }

    fn state(&self) -> JobState {
        self.home.cluster.job(ID.job).expect("known").state()
    }

    fn signal(&self, signal: i32) {
        let request = SignalJob { job: ID.job, signal };
        assert_eq!(self.entry.cluster.call(0, &request, ACTION_TIME), Ok(true));
    }

    /// Why results with this one entry are refused.
    fn refusal(&self, directory: &str, name: &str, form: Form<Content>, mode: u32) -> String {
        let item = |form: Form<Content>, mode| {
            let attributes = Attributes { mode, ..Attributes::default() };
            Item { form, attributes, number: 0, born: None, same_as: None }
        };
        let entries = [("", item(Form::Directory, 0o700)), (name, item(form, mode))];
        let directory = json!({ "path": directory, "is_partial": false, "entries": entries });
        let all = json!({ "directories": [directory], "temporary": [], "log": Content::default() });
        let file = tempfile::NamedTempFile::new().expect("created");
        let mut writer = Writer::create(Box::new(file.reopen().expect("opened"))).expect("begun");
        writer.section("files", &all).expect("written");
        writer.commit().expect("written");
        self.ask(Step::Write { offset: 0 }, &std::fs::read(&file).expect("read")).expect("sent");
        assert!(self.ask(Step::Commit, &[]).is_err());
        self.ask(Step::Finish { status: 0 }, &[]).expect_err("refused").why
    }
}

#[test]
fn only_the_holder_of_a_loan_reads_its_checkpoint() {
    let (lender, read) = (Lender::new(), Step::Read { offset: 5 });
    for (uid, id) in [(UID - 1, ID), (UID, LoanId { token: 6, ..ID })] {
        let answer = relay(&lender.entry, uid, LoanRequest::Step(id, read.clone()), &[]);
        assert_eq!(answer.expect_err("refused").code, Code::NotFound);
    }
    assert_eq!(lender.ask(read, &[]).expect("read").1, b"point");
}

#[test]
fn a_silent_lender_loses_the_job_and_its_results_are_refused() {
    let lender = Lender::new();
    let serving = lender.home.loans.open.lock()[&ID.job].clone();
    tick(&lender.home);
    assert_eq!(lender.home.loans.open.lock().len(), 1, "a request is in progress");
    drop(serving);
    let news = lender.home.cluster.state().jobs.watch();
    tick(&lender.home);
    for step in [Step::Write { offset: 0 }, Step::Commit, Step::Finish { status: 0 }] {
        assert_eq!(lender.ask(step, &[]).expect_err("late").code, Code::NotFound);
    }
    while lender.state() != JobState::Fenced {
        news.recv_timeout(ACTION_TIME).expect("the job is taken back");
    }
}

#[test]
fn results_wait_for_a_majority_and_outlast_the_daemon() {
    let lender = Lender::new();
    let Lender { home, entry, .. } = &lender;
    let finish =
        |it: &mut JobRecord| (it.forge().state, it.forge().status) = (JobState::Finishing, Some(0));
    home.cluster.state().jobs.change(ID.job, finish);
    end::finish_jobs(&home.jobs);
    assert_eq!(lender.state(), JobState::Finishing, "the others may be restoring it");
    assert!(adopt::mark_lost(&home.jobs).is_empty());
    for (it, peer) in [(home, 1), (entry, 0)] {
        it.cluster.state().peer_up(peer);
        it.cluster.state().mark_synced(peer);
    }
    end::finish_jobs(&home.jobs);
    let ended = home.cluster.job(ID.job).expect("known");
    assert_eq!((ended.state(), ended.status()), (JobState::Ended, Some(0)));
}

#[test]
fn a_cordon_recalls_a_job_only_if_another_node_can_take_it() {
    let lender = Lender::new();
    let _serving = lender.home.loans.open.lock()[&ID.job].clone();
    let cluster = &lender.home.cluster;
    let is_recalled = |reason: Option<&str>| {
        let update = cluster.state().cordons.next(0, reason.map(String::from));
        cluster.state().cordons.hear(0, update);
        tick(&lender.home);
        let reply = lender.ask(Step::Renew { processes: Vec::new(), delivered: 0 }, &[]);
        matches!(reply.expect("renewed").0, LoanReply::Renewed { recall: true, .. })
    };
    assert!(!is_recalled(Some("fan")));
    cluster.state().loads.insert(1, Default::default());
    assert!(is_recalled(Some("fan")));
    assert!(!is_recalled(None));
}

#[test]
fn a_new_run_ends_the_loan() {
    let lender = Lender::new();
    lender.home.cluster.state().jobs.change(ID.job, |job| job.forge().restarts += 1);
    let answer = lender.ask(Step::Return { why: String::new() }, &[]);
    assert_eq!(answer.expect_err("late").code, Code::NotFound);
    assert_eq!(lender.state(), JobState::Running);
}

#[test]
fn a_lender_can_only_append_to_one_file() {
    let lender = Lender::new();
    let write = |offset| lender.ask(Step::Write { offset }, b"data").is_ok();
    assert_eq!([4, 0, 4, 4, 1 << 40, 0].map(write), [false, true, true, false, false, true]);
    assert_eq!(disk::list(&lender.home.node).len(), 1);
    assert!(lender.ask(Step::Commit, &[]).expect_err("garbage").why.contains("not a checkpoint"));
}

#[test]
fn unsafe_results_are_refused() {
    holon_simkit::needs_root!();
    let (lender, file) = (Lender::new(), || Form::File(Content::default()));
    let (work, other) = (&lender.work, format!("{}-other", lender.work));
    for (why, expected) in [
        (lender.refusal(&other, "../a", file(), 0o600), "other directories"),
        (lender.refusal(work, "../a", file(), 0o600), "invalid path"),
        (lender.refusal(work, "a", file(), 0o4755), "set-ID"),
        (lender.refusal(work, "a", Form::Link(Arg::Text("..".into())), 0o777), "leads out"),
        (lender.refusal(work, "a", Form::Special(libc::S_IFBLK, 1), 0o600), "device"),
    ] {
        assert!(why.contains(expected), "{why}");
    }
    assert_eq!(std::fs::read_dir(work).expect("listed").count(), 0);
    assert_eq!(lender.state(), JobState::Running);
}

#[test]
fn a_renewal_exchanges_signals_and_processes() {
    let lender = Lender::new();
    lender.signal(libc::SIGUSR1);
    lender.signal(libc::SIGTERM);
    let id = holon_api::ProcessId { job: 1, pid: 2 };
    let row = ProcessRow { id, pid: 1 << 30, command: "a\x1b".into(), ..ProcessRow::default() };
    let reply = lender.ask(Step::Renew { processes: vec![row], delivered: 1 }, &[]);
    let Ok((LoanReply::Renewed { signals, recall: false }, _)) = reply else { panic!("{reply:?}") };
    assert_eq!(signals, [libc::SIGTERM]);
    let rows = lender.entry.cluster.call(0, &SurveyProcesses, ACTION_TIME).expect("listed").rows;
    let row = rows.iter().find(|row| row.job == ID.job).expect("listed");
    assert_eq!((&*row.node, &*row.command), ("lender:desk", "a?"));
    lender.ask(Step::Return { why: String::new() }, &[]).expect("returned");
    assert_eq!(lender.state(), JobState::Ended, "a restore would undo the SIGTERM");
}

#[test]
fn a_job_leaves_only_if_it_is_marked_and_has_made_progress_at_home() {
    let is_eligible = |may_leave, is_untrusted| {
        let mut job = record(7, 0);
        job.checkpoints.may_leave = may_leave;
        job.checkpoints.last = Some(Stored { is_untrusted, ..Stored::default() });
        depart::is_eligible(&job, &Offer::default())
    };
    assert!(is_eligible(true, false) && !is_eligible(false, false) && !is_eligible(true, true));
}

#[test]
fn a_job_neither_loses_nor_learns_cpu_features_at_a_lender() {
    let (lender, mut work) = (Lender::new(), Work::default());
    describe(&lender.home.cluster, &["avx aes"]);
    let suits = |cpu: Option<&str>| {
        let offer = Offer { cpu_features: cpu.map(|it| set(it).bits()), ..Offer::default() };
        depart::suits_cpu(&lender.home, ID.job, (&offer, "desk"), &mut work)
    };
    let verdicts = [None, Some("avx aes"), Some("avx"), Some("avx")].map(suits);
    assert_eq!(verdicts, [true, true, false, false]);
    assert_eq!(work.unsuitable_lenders, [set("avx")]);
    let job = lender.home.cluster.job(ID.job).expect("known");
    let is_taken = |relies| depart::check_learned(&lender.home, &job, set(relies)).is_ok();
    assert_eq!(["avx aes", "avx aes sha_ni"].map(is_taken), [true, false]);
}
