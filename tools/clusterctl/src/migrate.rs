//! Moving a process tree, or all trees of a job one after the other.

use crate::args::{Args, Format};
use crate::commands::{odd, processes};
use crate::{client, output, text};
use holon_api::id::JobOrProcess;
use holon_api::request::{Reply, Request};
use holon_api::rows::{List, Moved};
use holon_api::{ApiError, Code, ProcessId};

pub(crate) fn run(args: &Args, what: JobOrProcess, to: &str) -> Result<(), ApiError> {
    let is_json = args.output == Format::Json;
    match what {
        JobOrProcess::Process(process) if is_json => output::json(&tree(args, process, to)?),
        JobOrProcess::Process(process) => tree(args, process, to).map(drop),
        JobOrProcess::Job(number) => match job(args, number, to)? {
            all if is_json => output::json(&List::new("MovedList", all)),
            all if all.is_empty() => output::print(&format!("job {number} is there already\n")),
            _ => Ok(()),
        },
    }
}

fn tree(args: &Args, process: ProcessId, to: &str) -> Result<Moved, ApiError> {
    let moved = match client::ask(args, &Request::Migrate { process, to: to.into() })? {
        Reply::Moved(moved) => moved,
        other => return Err(odd(&other)),
    };
    if args.output != Format::Json {
        let Moved { from, to, .. } = &moved;
        let (stopped, total) = (text::ms(moved.freeze_us), text::ms(moved.total_us));
        output::print(&format!(
            "{process} moved from {from} to {to}: stopped {stopped}, {total} in all\n"
        ))?;
    }
    Ok(moved)
}

/// Those that are there now: a build places new ones for as long as it runs.
fn job(args: &Args, job: u32, to: &str) -> Result<Vec<Moved>, ApiError> {
    let (mut left, mut moved) = (heads(args, job, to)?, Vec::new());
    while let Some(head) = left.pop() {
        match tree(args, head, to) {
            Ok(one) => moved.push(one),
            Err(error) if heads(args, job, to)?.contains(&head) => return Err(error),
            // It has ended.
            Err(_) => {}
        }
        if !left.is_empty() {
            // A tree takes along those of its descendants that were elsewhere.
            let still = heads(args, job, to)?;
            left.retain(|head| still.contains(head));
        }
    }
    Ok(moved)
}

/// Heads of the trees that are not there yet; last the one that is likely above the others.
fn heads(args: &Args, job: u32, to: &str) -> Result<Vec<ProcessId>, ApiError> {
    let (List { mut items, missing, .. }, what) =
        (processes(args)?, format!("can't move job {job}"));
    if !missing.is_empty() {
        let why = format!("{} did not tell what runs there", missing.join(", "));
        return Err(ApiError::new(Code::TimedOut, what, why).fix("try again"));
    }
    items.retain(|row| row.job == job && row.parent == 0);
    if items.is_empty() {
        return Err(
            ApiError::new(Code::NotFound, what, "it has no process").fix("see `clusterctl ps`")
        );
    }
    items.retain(|row| row.node != if to == "home" { &row.home } else { to });
    items.sort_by_key(|row| std::cmp::Reverse((row.origin != row.home, row.pid)));
    Ok(items.iter().map(|row| row.id).collect())
}
