//! The requests from a client's node to the home of its job, and their handlers.

use super::{input, reattach};
use crate::host::users::Account;
use crate::job::lifecycle::exec;
use crate::job::lifecycle::start::{self, Started};
use crate::job::stdio::session::Client;
use crate::job::{namespaces, Jobs};
use crate::rpc::request;
use holon_api::request::{RunInput, RunSpec, WindowSize};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Starts a job with the receiver as its home.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartJob {
    pub(crate) spec: RunSpec,
    /// The credentials to run it under.
    pub(crate) account: Account,
    /// The sender's ID of the client's session, or 0 for a detached job.
    pub(crate) session: u64,
}
request!(StartJob => Started);

/// Starts another command in a job whose home is the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExecInJob {
    pub(crate) job: u32,
    pub(crate) command: StartJob,
}
request!(ExecInJob => Started);

/// Reattaches a client on the sender to the terminal of a job on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Reattach {
    pub(crate) job: u32,
    /// The sender's ID of the client's session.
    pub(crate) session: u64,
    pub(crate) size: WindowSize,
}
request!(Reattach => Started);

/// Signals the process group of a job's command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SignalMain {
    pub(crate) job: u32,
    pub(crate) signal: i32,
}
request!(SignalMain => ());

/// Carries a client's input. The data is in the blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SessionInput {
    /// The receiver's ID of the session.
    pub(crate) session: u64,
    pub(crate) input: RunInput,
}
request!(SessionInput => ());

/// Reports that the client has disconnected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SessionClosed {
    /// The receiver's ID of the session.
    pub(crate) session: u64,
}
request!(SessionClosed => ());

/// Registers the request handlers of this module.
pub(crate) fn register(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers.add(jobs, |jobs, StartJob { spec, account, session }, envelope| {
        if let Some(why) = account.stranger(&jobs.node.config.name(envelope.from), jobs.node.name())
        {
            return Err(namespaces::stranger("cannot start the job", why));
        }
        let client = (session != 0).then_some(Client::Peer(envelope.from, session));
        start::start(jobs, spec, account, client, Vec::new())
    });
    handlers.add(jobs, |jobs, ExecInJob { job, command }, envelope| {
        let StartJob { spec, account, session } = command;
        if let Some(why) = account.stranger(&jobs.node.config.name(envelope.from), jobs.node.name())
        {
            return Err(namespaces::stranger("cannot run the command", why));
        }
        exec::start(jobs, job, (spec, account), Client::Peer(envelope.from, session), Vec::new())
    });
    handlers.add(jobs, |jobs, Reattach { job, session, size }, envelope| {
        reattach::resume(jobs, job, Client::Peer(envelope.from, session), Some(size))
    });
    handlers.add(jobs, |jobs, SignalMain { job, signal }, _| {
        input::signal_group(jobs, job, signal);
        Ok(())
    });
    handlers.add(jobs, |jobs, SessionInput { session, input }, envelope| {
        if let Some(session) = jobs.sessions.get(session) {
            input::take(jobs, &session, input, envelope.blob);
        }
        Ok(())
    });
    handlers.add(jobs, |jobs, SessionClosed { session }, _| {
        input::client_gone(jobs, session);
        Ok(())
    });
}
