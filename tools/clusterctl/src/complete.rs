//! Shell completion. The shell runs `clusterctl` itself, which asks the daemon for the names of the
//! nodes, jobs and processes.

use crate::args::{self, COMPLETE_VARIABLE};
use crate::{client, plain};
use clap::{Arg, Command};
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate};
use holon_api::request::{Reply, Request};
use holon_api::rows::JobRow;
use std::path::Path;
use std::time::Duration;

/// A slow daemon must not hang the user's shell.
const TIME: Duration = Duration::from_secs(3);

/// Completes a command line and exits, if a shell has asked for that.
pub(crate) fn intercept() {
    CompleteEnv::with_factory(|| annotate(args::command())).var(COMPLETE_VARIABLE).complete();
}

fn annotate(command: Command) -> Command {
    command.mut_args(annotate_argument).mut_subcommands(annotate)
}

fn annotate_argument(argument: Arg) -> Arg {
    let name = argument.get_value_names().and_then(|names| names.first());
    let candidates: fn() -> Vec<CompletionCandidate> = match name.map(|name| name.as_str()) {
        Some("NODE") => nodes,
        Some("JOB") => || jobs(|_| true),
        Some("SERVICE") => || jobs(|row| row.service.is_some()),
        Some("JOB.PID" | "JOB[.PID]") => processes,
        _ => return argument,
    };
    argument.add(ArgValueCandidates::new(candidates))
}

fn ask(request: &Request) -> Option<Reply> {
    client::ask_at(Path::new(holon_api::SOCKET_PATH), request, Some(TIME)).ok()
}

/// Other users choose the commands that appear in the help.
fn candidate(value: String, help: &str) -> CompletionCandidate {
    CompletionCandidate::new(value).help(Some(plain::cell(help).into()))
}

fn nodes() -> Vec<CompletionCandidate> {
    let Some(Reply::Nodes(list)) = ask(&Request::NodeList) else { return Vec::new() };
    list.items.iter().map(|row| candidate(row.name.clone(), &crate::lists::state(row))).collect()
}

fn jobs(is_wanted: fn(&JobRow) -> bool) -> Vec<CompletionCandidate> {
    let request = Request::JobList { all: false, brief: true };
    let Some(Reply::Jobs(list)) = ask(&request) else { return Vec::new() };
    let mut all = Vec::new();
    for row in list.items.into_iter().filter(is_wanted) {
        let values = std::iter::once(row.job.to_string()).chain(row.name);
        all.extend(values.map(|value| candidate(value, &row.command)));
    }
    all
}

fn processes() -> Vec<CompletionCandidate> {
    let Some(Reply::Processes(list)) = ask(&Request::Ps) else { return Vec::new() };
    list.items.iter().map(|row| candidate(row.id.to_string(), &row.command)).collect()
}
