//! The implementation of each command.

use crate::args::{Args, Command, DrainArgs, Format, JobCommand, MemCommand, NodeCommand};
use crate::terminal::room;
use crate::{client, lists, memory, output, run, text};
use holon_api::request::{Reply, Request};
use holon_api::rows::{EventRow, JobRow, List, ProcessRow, Status};
use holon_api::{ApiError, Code};
use serde::Serialize;
use std::io::IsTerminal;

/// Executes the command; its exit status.
pub(crate) fn execute(args: &Args) -> Result<u8, ApiError> {
    match &args.command {
        Command::Run(run_args) => return run::run(args, run_args),
        Command::Shell { on } => return run::shell(args, on.clone()),
        Command::Drain(drain_args) => return drain(args, drain_args),
        Command::Status => return status(args),
        Command::Ps { watch: true } => return watch_processes(args),
        Command::Top(top_args) => return crate::top::run(args, top_args),
        Command::Events { watch } => return events(args, *watch),
        Command::Ps { watch: false } => output::list(args, &processes(args)?, lists::processes)?,
        Command::Node(NodeCommand::List) => match client::ask(args, &Request::NodeList)? {
            Reply::Nodes(list) => output::list(args, &list, lists::nodes)?,
            other => return Err(odd(&other)),
        },
        Command::Mem(MemCommand::Status) => match client::ask(args, &Request::Memory)? {
            Reply::Memory(list) => output::list(args, &list, memory::status)?,
            other => return Err(odd(&other)),
        },
        Command::Blast { node } => {
            match client::ask(args, &Request::Blast { node: node.clone() })? {
                Reply::Blast(it) if args.output == Format::Json => output::json(&it)?,
                Reply::Blast(it) => output::print(&memory::blast(&it, room()))?,
                other => return Err(odd(&other)),
            }
        }
        Command::Job(command) => return job(args, command),
        Command::Migrate { process, to } => crate::migrate::run(args, *process, to)?,
        Command::Explain { process } => {
            match client::ask(args, &Request::Explain { process: *process })? {
                Reply::Explained(it) if args.output == Format::Json => output::json(&it)?,
                Reply::Explained(it) => output::print(&text::explanation(&it))?,
                other => return Err(odd(&other)),
            }
        }
        Command::Balance { command } => crate::balance::run(args, command.as_ref())?,
        Command::Pin { process } | Command::Unpin { process } => {
            let pinned = matches!(args.command, Command::Pin { .. });
            done(args, client::ask(args, &Request::Pin { process: *process, pinned })?)?;
        }
        Command::Undrain { node } => {
            done(args, client::ask(args, &Request::Undrain { node: node.clone() })?)?;
        }
        Command::Version => version(args)?,
    }
    Ok(0)
}

pub(crate) fn odd(reply: &Reply) -> ApiError {
    let why = format!("received {reply:?}");
    ApiError::new(Code::NotReady, "unexpected reply from holond", why)
        .fix("install the same version of clusterctl and holond, and restart holond")
}

pub(crate) fn done(args: &Args, reply: Reply) -> Result<(), ApiError> {
    match reply {
        Reply::Done { note } if args.output == Format::Json => {
            output::json(&serde_json::json!({ "done": true, "note": note }))
        }
        Reply::Done { note } => output::print(&(note + "\n")),
        other => Err(odd(&other)),
    }
}

/// Tells how the cluster is, by the exit status too.
fn status(args: &Args) -> Result<u8, ApiError> {
    let status = match client::ask(args, &Request::Status)? {
        Reply::Status(status) => status,
        other => return Err(odd(&other)),
    };
    let healthy = status.is_healthy();
    output::outcome(args, &Judged { status: &status, healthy }, |it| {
        text::status(it.status, room())
    })?;
    Ok(if healthy { 0 } else { Code::Unhealthy.status() })
}

/// What `status -o json` prints.
#[derive(Serialize)]
struct Judged<'a> {
    #[serde(flatten)]
    status: &'a Status,
    healthy: bool,
}

pub(crate) fn processes(args: &Args) -> Result<List<ProcessRow>, ApiError> {
    match client::ask(args, &Request::Ps)? {
        Reply::Processes(list) => Ok(list),
        other => Err(odd(&other)),
    }
}

fn jobs(args: &Args, all: bool) -> Result<List<JobRow>, ApiError> {
    match client::ask(args, &Request::JobList { all })? {
        Reply::Jobs(list) => Ok(list),
        other => Err(odd(&other)),
    }
}

fn job(args: &Args, command: &JobCommand) -> Result<u8, ApiError> {
    match command {
        JobCommand::List { all } => output::list(args, &jobs(args, *all)?, lists::jobs)?,
        JobCommand::Show { job } => show_job(args, *job)?,
        JobCommand::Trace(trace) => return crate::trace::job(args, trace),
        JobCommand::Kill { job, signal } => {
            let request = Request::JobKill { job: *job, signal: *signal };
            done(args, client::ask(args, &request)?)?;
        }
    }
    Ok(0)
}

fn show_job(args: &Args, job: u32) -> Result<(), ApiError> {
    let list = jobs(args, true)?;
    let Some(row) = list.items.iter().find(|row| row.job == job) else {
        let what = format!("cannot show job {job}");
        return Err(ApiError::new(Code::NotFound, what, "no such job")
            .fix("see `clusterctl job list --all`"));
    };
    if args.output == Format::Json {
        return output::json(row);
    }
    let mut rows = processes(args)?.items;
    rows.retain(|process| process.job == job);
    output::print(&lists::job(row, &rows, room()))
}

fn events(args: &Args, watch: bool) -> Result<u8, ApiError> {
    let connection = client::connect(args)?;
    client::send(&connection, &Request::Events { follow: watch }, &[])?;
    loop {
        let list: List<EventRow> = match client::receive(&connection)?.0 {
            Reply::Events(list) => list,
            other => return Err(odd(&other)),
        };
        match (args.output, watch) {
            (Format::Json, true) => list.items.iter().try_for_each(output::json)?,
            (Format::Json, false) => output::json(&list)?,
            (Format::Table, _) => output::print(&text::events(&list.items))?,
        }
        if !watch {
            return Ok(0);
        }
    }
}

/// Looks once a second, and lists again what has changed; on a terminal each time.
fn watch_processes(args: &Args) -> Result<u8, ApiError> {
    let is_terminal = std::io::stdout().is_terminal();
    let mut shown: Option<Vec<ProcessRow>> = None;
    loop {
        let list = processes(args)?;
        // The CPU time of a busy process always changes, and the table does not show it.
        let rows = list.items.iter().map(|row| ProcessRow { cpu_ms: None, ..row.clone() });
        let rows = Some(rows.collect());
        let is_new = shown != rows;
        match args.output {
            Format::Json if is_new => output::json(&list)?,
            Format::Table if is_new || is_terminal => {
                if is_terminal {
                    output::clear()?;
                }
                output::print(&lists::processes(&list.items, room()))?;
            }
            Format::Json | Format::Table => {}
        }
        shown = rows;
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
}

fn drain(args: &Args, drain: &DrainArgs) -> Result<u8, ApiError> {
    let connection = client::connect(args)?;
    let request = Request::Drain {
        node: drain.node.clone(),
        reason: drain.reason.clone(),
        dry_run: drain.dry_run,
        timeout_ms: drain.timeout,
    };
    client::send(&connection, &request, &[])?;
    loop {
        match client::receive(&connection)?.0 {
            Reply::Plan { lines } => output::note(&lines.join("\n")),
            Reply::Progress { line } => output::note(&line),
            Reply::Drained(result) => {
                output::outcome(args, &*result, text::drained)?;
                return Ok(if result.safe { 0 } else { Code::Partial.status() });
            }
            reply => {
                done(args, reply)?;
                return Ok(0);
            }
        }
    }
}

fn version(args: &Args) -> Result<(), ApiError> {
    let tool = env!("CARGO_PKG_VERSION");
    let (daemon, module) = match client::ask(args, &Request::Version) {
        Ok(Reply::Version { daemon, module }) => (daemon, module),
        Ok(other) => return Err(odd(&other)),
        Err(error) => {
            output::error(args, &error);
            (String::new(), String::new())
        }
    };
    let shown = |text: &str| {
        if text.is_empty() {
            "unavailable".to_owned()
        } else {
            text.to_owned()
        }
    };
    match args.output {
        Format::Json => output::json(&serde_json::json!({
            "apiVersion": holon_api::API_VERSION,
            "kind": "Version",
            "clusterctl": tool,
            "holond": daemon,
            "module": module,
        })),
        Format::Table => output::print(&format!(
            "clusterctl {tool}\nholond {}\nmodule {}\n",
            shown(&daemon),
            shown(&module)
        )),
    }
}
