//! Handles the requests of other daemons.

use super::message::{PeerReply, PeerRequest};
use super::transport::Incoming;
use crate::attach::{input, reattach};
use crate::cluster::{cordons, load, merge, peers, takeover};
use crate::host::tasks;
use crate::job::session::{deliver, Client};
use crate::job::{end, failure, inventory, oom, pids, start};
use crate::migrate::{locate, tree};
use crate::node::Node;
use crate::swap;
use holon_api::{ApiError, Code};
use std::sync::Arc;

/// Answers a question from a peer; on a thread of its own, for some take long.
pub(crate) fn on_incoming(node: &Arc<Node>, incoming: Incoming) {
    let node = node.clone();
    tasks::spawn(move || {
        let reply = match incoming.request {
            Ok(request) => handle(&node, incoming.slot, request, incoming.blob),
            Err(error) => {
                PeerReply::Error(ApiError::new(Code::Failure, "invalid request from a peer", error))
            }
        };
        if let Some(device) = &node.device {
            node.rpc.reply(&**device, incoming.slot, incoming.id, &reply, &[]);
        }
    });
}

fn answer<T>(result: Result<T, ApiError>, wrap: impl FnOnce(T) -> PeerReply) -> PeerReply {
    result.map_or_else(PeerReply::Error, wrap)
}

/// Which requests each part of [`handle`] answers. A part names those of the others instead of
/// writing `_`, so that one without an answer does not compile.
macro_rules! part {
    (cluster) => {
        PeerRequest::Hello(_)
            | PeerRequest::Info
            | PeerRequest::Clocks
            | PeerRequest::Rows
            | PeerRequest::Events { .. }
            | PeerRequest::JobNumber { .. }
            | PeerRequest::Job { .. }
            | PeerRequest::Jobs { .. }
            | PeerRequest::TakeOver { .. }
            | PeerRequest::Vote { .. }
            | PeerRequest::Accept { .. }
            | PeerRequest::Prepare { .. }
    };
    (sessions) => {
        PeerRequest::Run { .. }
            | PeerRequest::Attach { .. }
            | PeerRequest::SessionInput { .. }
            | PeerRequest::SessionOutput { .. }
            | PeerRequest::SessionClosed { .. }
    };
    (memory) => {
        PeerRequest::Memory
            | PeerRequest::Hurt { .. }
            | PeerRequest::DownFor { .. }
            | PeerRequest::OomKilled { .. }
            | PeerRequest::ReportOom { .. }
    };
    (processes) => {
        PeerRequest::Migrate { .. }
            | PeerRequest::Command { .. }
            | PeerRequest::Explain { .. }
            | PeerRequest::Signal { .. }
            | PeerRequest::SignalMain { .. }
            | PeerRequest::Forget { .. }
            | PeerRequest::Killed { .. }
            | PeerRequest::Cordon { .. }
            | PeerRequest::Numbers { .. }
            | PeerRequest::Left
            | PeerRequest::Tidy
            | PeerRequest::HasProcesses { .. }
            | PeerRequest::Where { .. }
    };
}

/// Does what `from` asks for.
pub(crate) fn handle(
    node: &Arc<Node>,
    from: u32,
    request: PeerRequest,
    blob: Vec<u8>,
) -> PeerReply {
    match request {
        PeerRequest::Hello(hello) => {
            peers::take_hello(node, from, &hello);
            node.state().greet(from);
            let hello = peers::own_hello(node, from);
            match peers::tell_records(node, from) {
                Ok(()) => PeerReply::Hello(Box::new(hello)),
                Err(error) => {
                    let what = "cannot send the job table";
                    PeerReply::Error(ApiError::new(Code::Failure, what, error))
                }
            }
        }
        PeerRequest::Clocks => PeerReply::Clocks(crate::host::clock::Clocks::now()),
        PeerRequest::Info => PeerReply::Info(Box::new(load::info(node))),
        PeerRequest::Rows => answer(inventory::rows(node), |rows| PeerReply::Rows { rows }),
        request @ part!(memory) => handle_memory(node, from, request),
        PeerRequest::Events { after_seq } => {
            let (events, last_seq) = node.events.after(after_seq);
            PeerReply::Events { events, last_seq }
        }
        PeerRequest::JobNumber { job, sets } => {
            // Who has just come up does not know yet which numbers were given.
            let has_heard = node.has_heard();
            let mut state = node.state();
            let may_grant = has_heard && state.membership.votes_by(&sets);
            let granted = may_grant && state.jobs.grant(job);
            PeerReply::JobNumber { granted, max: state.jobs.last_number() }
        }
        PeerRequest::Job { job } => {
            let state = node.state();
            let record = state.jobs.get(job).cloned().map(Box::new);
            // Jobs that are not known here may run on the machine that had the slot before.
            let has_slot = !state.membership.changes_hands(node.own());
            let whole_since = state.jobs_whole_since.clone().filter(|_| has_slot);
            PeerReply::Job { record, whole_since }
        }
        PeerRequest::TakeOver { record } => {
            answer(failure::taken_over(node, *record), |()| PeerReply::Done)
        }
        PeerRequest::Vote { job, restarts, home } => {
            PeerReply::Vote(takeover::vote(node, job, restarts, home))
        }
        PeerRequest::Accept { record, sets } => {
            answer(takeover::accept(node, *record, &sets), |()| PeerReply::Done)
        }
        PeerRequest::Jobs { records } => {
            merge::take(node, records);
            PeerReply::Done
        }
        PeerRequest::Prepare { job } => {
            let record = start::find_record(node, job, from);
            answer(record.map_or(Ok(()), |record| start::prepare(node, &record)), |()| {
                PeerReply::Done
            })
        }
        request @ part!(sessions) => handle_session(node, from, request, blob),
        request @ part!(processes) => handle_process(node, request),
    }
}

/// Of [`handle`]: running commands and their streams.
fn handle_session(node: &Arc<Node>, from: u32, request: PeerRequest, blob: Vec<u8>) -> PeerReply {
    match request {
        PeerRequest::Run { spec, account, session } => {
            if let Some(why) = account.stranger(&node.config.name(from), node.name()) {
                return PeerReply::Error(start::stranger("cannot start the job", why));
            }
            let client = (session != 0).then_some(Client::Peer(from, session));
            let started = start::start(node, *spec, account, client, Vec::new());
            answer(started, |s| PeerReply::Started {
                job: s.process.job,
                process: s.process,
                session: s.session,
            })
        }
        PeerRequest::Attach { job, session, size } => {
            let started = reattach::resume(node, job, Client::Peer(from, session), size);
            answer(started, |s| PeerReply::Started { job, process: s.process, session: s.session })
        }
        PeerRequest::SessionInput { session, input } => {
            if let Some(session) = node.sessions.get(session) {
                input::take(node, &session, input, blob);
            }
            PeerReply::Done
        }
        PeerRequest::SessionOutput { session, output } => {
            let delivered = node
                .sessions
                .remote(session)
                .is_some_and(|remote| deliver(&remote.connection, &output, &blob));
            if delivered {
                PeerReply::Done
            } else {
                PeerReply::Error(ApiError::new(
                    Code::Cancelled,
                    "cannot deliver the job's output",
                    "the client has disconnected",
                ))
            }
        }
        PeerRequest::SessionClosed { session } => {
            input::client_gone(node, session);
            PeerReply::Done
        }
        part!(cluster) | part!(memory) | part!(processes) => nonsense(),
    }
}

fn nonsense() -> PeerReply {
    let why = "it reached the wrong handler";
    PeerReply::Error(ApiError::new(Code::Failure, "invalid request from a peer", why))
}

/// Of [`handle`]: remote memory.
fn handle_memory(node: &Arc<Node>, from: u32, request: PeerRequest) -> PeerReply {
    match request {
        PeerRequest::Memory => PeerReply::Memory(Box::new(swap::rows::own(node))),
        PeerRequest::Hurt { slot } => PeerReply::Hurt { hurt: swap::blast::own(node, slot) },
        PeerRequest::OomKilled { job, count } => {
            oom::record(node, job, from, count);
            PeerReply::Done
        }
        PeerRequest::ReportOom { job } => {
            oom::report(node, job);
            PeerReply::Done
        }
        PeerRequest::DownFor { slot, sets } => {
            let time = node.down_for(slot).filter(|_| node.state().membership.votes_by(&sets));
            let ms = time.map(|time| u64::try_from(time.as_millis()));
            PeerReply::DownFor { ms: ms.map(|ms| ms.unwrap_or(u64::MAX)) }
        }
        part!(cluster) | part!(sessions) | part!(processes) => nonsense(),
    }
}

/// Of [`handle`]: processes and what is left of them.
fn handle_process(node: &Arc<Node>, request: PeerRequest) -> PeerReply {
    match request {
        PeerRequest::Where { process } => {
            answer(locate::of_own(node, process), |slot| PeerReply::Where { slot })
        }
        PeerRequest::Migrate { process, to, requester } => {
            tree::migrate(node, process, to, requester)
                .map_or_else(PeerReply::NotMoved, PeerReply::Moved)
        }
        PeerRequest::Command { process, command } => {
            node.commands.note(process, command);
            PeerReply::Done
        }
        PeerRequest::Explain { process, requester } => {
            answer(tree::explain(node, process, requester), PeerReply::Explained)
        }
        PeerRequest::Signal { job, signal } => {
            let error = |e: anyhow::Error| ApiError::new(Code::Failure, "cannot signal the job", e);
            let told = end::signal(node, job, signal).map_err(error);
            answer(told, |has| PeerReply::HasProcesses { has })
        }
        PeerRequest::SignalMain { job, signal } => {
            input::signal_group(node, job, signal);
            PeerReply::Done
        }
        PeerRequest::Forget { job, restarts } => {
            let error = |e: anyhow::Error| ApiError::new(Code::Failure, "cannot end the job", e);
            answer(end::forget(node, job, restarts).map_err(error), |()| PeerReply::Done)
        }
        PeerRequest::Killed { job } => {
            end::killed(node, job);
            PeerReply::Done
        }
        PeerRequest::Cordon { slot, word } => {
            cordons::cordon(node, slot, word);
            PeerReply::Done
        }
        PeerRequest::Numbers { instance, slot } => {
            PeerReply::Numbers { numbers: pids::here(node, instance, slot) }
        }
        PeerRequest::Left => answer(inventory::left(node), PeerReply::Left),
        PeerRequest::Tidy => {
            inventory::tidy(node);
            PeerReply::Done
        }
        PeerRequest::HasProcesses { job } => {
            // The job may end with this reply, and its cgroup's counters with it.
            oom::report(node, job);
            let has = node.inits.get(job).is_some_and(|init| !init.is_empty());
            PeerReply::HasProcesses { has }
        }
        part!(cluster) | part!(sessions) | part!(memory) => nonsense(),
    }
}
