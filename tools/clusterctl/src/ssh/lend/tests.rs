//! Runs a stay against scripted peers.

use super::leases::{Lease, State};
use super::stay::{Outcome, Stay};
use super::wire::{Borrower, Local};
use holon_api::frame::Connection;
use holon_api::loan::{LoanId, LoanReply, LoanRequest, Step, CHUNK_LEN};
use holon_api::request::Reply;
use holon_api::tenancy::TenancyReply::{self, Closed, Ended, NotSaved, Saved};
use holon_api::{ApiError, Code};
use nix::sys::memfd::{memfd_create, MFdFlags};
use std::fs::File;
use std::os::unix::net::UnixStream;

const END: u64 = 20 * CHUNK_LEN as u64;
const SAVED: TenancyReply = Saved { start: 4096, end: END };

fn pair() -> [Connection; 2] {
    <[UnixStream; 2]>::from(UnixStream::pair().expect("sockets")).map(Connection::new)
}

/// Returns the steps that follow a complete upload.
fn cluster(connection: &Connection) -> Vec<Step> {
    let (mut len, mut steps) = (4096, Vec::new());
    while let Some(frame) = connection.receive::<LoanRequest>().expect("a frame") {
        match frame.value {
            LoanRequest::Step(_, Step::Write { offset }) if offset == len => {
                len += frame.blob.len() as u64;
            }
            LoanRequest::Step(_, step) if len == END => steps.push(step),
            other => panic!("{other:?} after {len} bytes"),
        }
        connection.send(&Reply::Loan(LoanReply::Done)).expect("sent");
    }
    steps
}

fn stay(state: State, script: &[TenancyReply]) -> (Result<Outcome, ApiError>, Vec<Step>) {
    let ([local, daemon], [near, far]) = (pair(), pair());
    script.iter().for_each(|it| daemon.send(&Reply::Tenancy(it.clone())).expect("sent"));
    daemon.socket().shutdown(std::net::Shutdown::Write).expect("shut down");
    let spool = File::from(memfd_create(c"spool", MFdFlags::MFD_CLOEXEC).expect("a file"));
    spool.set_len(END).expect("extended");
    let lease = Lease { id: LoanId { job: 7, token: 1 }, state: state.into() };
    let steps = std::thread::spawn(move || cluster(&far));
    let stay = Stay { lease: &lease, borrower: Borrower(near), local: Local(local), spool };
    (stay.run(u64::MAX), steps.join().expect("no panic"))
}

#[test]
fn a_failure_is_a_result_only_after_a_signal() {
    let script = [Ended { status: 143 }, SAVED];
    let (outcome, steps) = stay(State::default(), &script);
    assert!(outcome.is_err() && steps.is_empty());
    let (outcome, steps) = stay(State { delivered: 1, ..State::default() }, &script);
    assert_eq!(outcome, Ok(Outcome::Finished(143)));
    assert!(matches!(steps[..], [Step::Finish { status: 143 }]));
}

#[test]
fn a_job_is_handed_back_after_a_refused_checkpoint() {
    let script = [Closed, NotSaved { why: "busy".into() }, Closed, SAVED];
    let (outcome, steps) = stay(State::default(), &script);
    assert_eq!(outcome, Ok(Outcome::Stopped));
    assert!(matches!(steps[..], [Step::Commit]));
}

#[test]
fn a_hand_back_outlasts_its_cordon() {
    let script = [Closed, NotSaved { why: "busy".into() }, TenancyReply::Running { job: 1 }, SAVED];
    assert_eq!(stay(State::default(), &script).0, Ok(Outcome::Stopped));
}

#[test]
fn nothing_is_sent_for_a_loan_that_is_over() {
    let revoked = Some(ApiError::new(Code::NotFound, "", "late"));
    let (outcome, steps) =
        stay(State { revoked, ..State::default() }, &[Ended { status: 0 }, SAVED]);
    assert!(outcome.is_err_and(|it| it.code == Code::NotFound) && steps.is_empty());
}
