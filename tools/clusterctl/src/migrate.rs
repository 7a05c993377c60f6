//! Moves one process tree, or all process trees of a job one after another. A job whose
//! processes cannot leave its home, because it has left files behind, moves with that home.

use crate::args::{Args, Format};
use crate::commands::{odd, processes};
use crate::{client, job, output, text};
use holon_api::id::{JobOrProcess, JobRef};
use holon_api::request::{Reply, Request};
use holon_api::rows::{JobRow, List, Moved, ProcessRow, FILES_LEFT_BEHIND};
use holon_api::{ApiError, Code, ProcessId};

/// Times that trees are looked for which a head's end has left behind.
const ROUNDS_MAX: u32 = 5;
/// Times that the nodes are asked what runs there, until all answer.
const ASKS_MAX: u32 = 3;

pub(crate) fn run(args: &Args, what: &JobOrProcess, to: &str) -> Result<(), ApiError> {
    let is_json = args.output == Format::Json;
    match disambiguate(what, || job::list(args, false, true).map(|it| it.items))? {
        JobOrProcess::Process(process) => {
            let moved = tree(args, job::process(args, &process)?, to)?;
            if is_json {
                output::json(&moved)?;
            }
            Ok(())
        }
        JobOrProcess::Job(job) => {
            let number = job::number(args, &job)?;
            let mut work = Work::default();
            if let Err(error) = work.job(args, number, to) {
                work.errors.push((None, error));
            }
            let (is_any, errors) = (!work.moved.is_empty(), work.errors);
            if is_json && (is_any || errors.is_empty()) {
                output::outcome(args, &List::new("MovedList", work.moved), |_| String::new())?;
            } else if !is_any && errors.is_empty() {
                output::print(&format!("job {number} is already on that node\n"))?;
            }
            verdict(number, is_any, errors.into_iter().map(|(_, error)| error).collect())
        }
    }
}

/// `sim.17` is a process of the job `sim`, unless a job that is running has that whole name.
fn disambiguate(
    what: &JobOrProcess,
    running: impl FnOnce() -> Result<Vec<JobRow>, ApiError>,
) -> Result<JobOrProcess, ApiError> {
    let JobOrProcess::Job(JobRef::Name(name)) = what else { return Ok(what.clone()) };
    Ok(match name.parse() {
        Ok(process) if !running()?.iter().any(|row| row.name.as_ref() == Some(name)) => {
            JobOrProcess::Process(process)
        }
        _ => what.clone(),
    })
}

fn tree(args: &Args, process: ProcessId, to: &str) -> Result<Moved, ApiError> {
    let moved = match client::ask(args, &Request::Migrate { process, to: to.into() })? {
        Reply::Moved(moved) => moved,
        other => return Err(odd(&other)),
    };
    if args.output != Format::Json && moved.total_us == 0 {
        output::print(&format!("{process} is on {} already, and is pinned to it\n", moved.to))?;
    } else if args.output != Format::Json {
        let Moved { from, to, .. } = &moved;
        let (stopped, total) = (text::ms(moved.freeze_us), text::ms(moved.total_us));
        output::print(&format!(
            "{process} moved from {from} to {to}: downtime {stopped}, total {total}\n"
        ))?;
    }
    Ok(moved)
}

/// What has come of a job's move so far.
#[derive(Default)]
struct Work {
    moved: Vec<Moved>,
    /// With the head that it is about.
    errors: Vec<(Option<ProcessId>, ApiError)>,
}

impl Work {
    fn job(&mut self, args: &Args, job: u32, to: &str) -> Result<(), ApiError> {
        let what = format!("cannot move job {job}");
        let gone = || {
            ApiError::new(Code::NotFound, &*what, "it has no running processes")
                .fix("see `clusterctl ps`")
        };
        keep_present(args, job, to)?;
        let mut now = heads(args, job, to)?.ok_or_else(gone)?;
        let mut left: Vec<_> = now.iter().map(|row| row.id).collect();
        for _ in 0..ROUNDS_MAX {
            while let Some(head) = left.pop() {
                match tree(args, head, to) {
                    Ok(one) => self.moved.push(one),
                    Err(error) if error.code == Code::Refused && needs_its_home(args, head) => {
                        return self.with_home(args, job, to, &now);
                    }
                    Err(error) => self.errors.push((Some(head), error)),
                }
                let listed = heads(args, job, to)?;
                let is_over = listed.is_none();
                now = listed.unwrap_or_default();
                // Others have ended, or their tree has taken them along.
                let is_left = |head: &ProcessId| now.iter().any(|row| row.id == *head);
                left.retain(is_left);
                self.errors.retain(|(head, _)| head.as_ref().is_none_or(is_left));
                if is_over && self.moved.is_empty() {
                    return Err(gone());
                }
            }
            left = self.new_orphans(&now);
            if left.is_empty() {
                return Ok(());
            }
        }
        let left: Vec<_> = left.iter().map(ToString::to_string).collect();
        let why =
            format!("its processes keep exiting and leaving orphans behind: {}", left.join(", "));
        Err(ApiError::new(Code::Partial, what, why).fix("try again"))
    }

    /// Moves the job's home, which takes all `heads` along.
    fn with_home(
        &mut self,
        args: &Args,
        job: u32,
        to: &str,
        heads: &[ProcessRow],
    ) -> Result<(), ApiError> {
        let request =
            Request::JobMove { job, to: to.into(), dry_run: false, reset_connections: false };
        let moved = match client::ask_with_progress(args, &request)? {
            Reply::JobMoved(moved) => moved,
            other => return Err(odd(&other)),
        };
        self.errors.clear();
        self.moved.extend(heads.iter().map(|row| Moved {
            process: row.id,
            from: moved.from.clone(),
            to: moved.to.clone(),
            freeze_us: moved.freeze_us,
            total_us: moved.total_us,
        }));
        if args.output != Format::Json {
            output::print(&job::moved(&moved))?;
        }
        Ok(())
    }

    /// Programs that were placed meanwhile are left where they are: a build does so all the time.
    fn new_orphans(&self, heads: &[ProcessRow]) -> Vec<ProcessId> {
        let is_refused = |id| self.errors.iter().any(|(head, _)| *head == Some(id));
        let new = heads.iter().filter(|row| !row.has_surrogate && !is_refused(row.id));
        new.map(|row| row.id).collect()
    }
}

/// Whether a process can move only together with its job's home.
fn needs_its_home(args: &Args, process: ProcessId) -> bool {
    match client::ask(args, &Request::Explain { process }) {
        Ok(Reply::Explained(it)) => it.reasons.iter().any(|row| row.name == FILES_LEFT_BEHIND),
        _ => false,
    }
}

/// Keeps the balancer from taking away the trees that are on the target already.
fn keep_present(args: &Args, job: u32, to: &str) -> Result<(), ApiError> {
    for row in processes(args)?.items {
        if row.job == job && row.parent == 0 && is_on(&row, to) {
            // The request pins the tree, even though there is nothing to move.
            let _ = client::ask(args, &Request::Migrate { process: row.id, to: to.into() });
        }
    }
    Ok(())
}

fn is_on(row: &ProcessRow, node: &str) -> bool {
    row.node == if node == "home" { &row.home } else { node }
}

/// All that went wrong as one error.
fn verdict(job: u32, has_moved: bool, errors: Vec<ApiError>) -> Result<(), ApiError> {
    let Some(first) = errors.first().cloned() else { return Ok(()) };
    if !has_moved && errors.len() == 1 {
        return Err(first);
    }
    let (code, what) = match has_moved {
        true => (Code::Partial, format!("job {job} was only partly moved")),
        false => (first.code, format!("cannot move job {job}")),
    };
    let whys: Vec<_> = errors.into_iter().map(|error| error.to_string()).collect();
    Err(ApiError::new(code, what, whys.join("; ")).fix(first.fix))
}

/// Heads of the trees that are not there yet, last the one that is likely above the others; none if
/// the job has no process.
fn heads(args: &Args, job: u32, to: &str) -> Result<Option<Vec<ProcessRow>>, ApiError> {
    let mut list = processes(args)?;
    for _ in 1..ASKS_MAX {
        if !list.missing.is_empty() {
            list = processes(args)?;
        }
    }
    let List { mut items, missing, .. } = list;
    if !missing.is_empty() {
        let why =
            format!("{} did not respond to the request for a process list", missing.join(", "));
        let what = format!("cannot move job {job}");
        return Err(ApiError::new(Code::TimedOut, what, why).fix("try again"));
    }
    items.retain(|row| row.job == job && row.parent == 0);
    if items.is_empty() {
        return Ok(None);
    }
    items.retain(|row| !is_on(row, to));
    items.sort_by_key(|row| std::cmp::Reverse((row.origin != row.home, row.pid)));
    Ok(Some(items))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_dot_is_a_job_if_there_is_one() {
        let is_job = |text: &str| {
            let running = vec![JobRow { name: Some("v1.2".into()), ..JobRow::default() }];
            let meant = disambiguate(&text.parse().expect("valid"), || Ok(running));
            matches!(meant, Ok(JobOrProcess::Job(_)))
        };
        assert!(["3", "sim", "v1.2"].map(is_job) == [true; 3]);
        assert!(["3.17", "sim.17", "v1.2.17"].map(is_job) == [false; 3]);
    }

    #[test]
    fn an_orphan_is_found_away_from_home_too() {
        let head = |pid, node: &str, has_surrogate| ProcessRow {
            id: ProcessId { job: 1, pid },
            origin: "node1".into(),
            node: node.into(),
            has_surrogate,
            ..ProcessRow::default()
        };
        let heads = [head(2, "node1", false), head(3, "node2", false), head(4, "node2", true)];
        assert_eq!(Work::default().new_orphans(&heads), [heads[0].id, heads[1].id]);
    }
}
