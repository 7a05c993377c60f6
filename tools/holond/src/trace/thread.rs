//! Samples one thread through `/proc`.
//!
//! A thread that has not run since the last sample costs a single read. `/proc/TID/stat` is avoided
//! because it blocks while an exec waits for another node. So does `/proc/TID/stack`, which is read
//! only if the module is not moving the process.

use super::account::{Account, Sample};
use super::classify::classify;
use crate::host::ps;
use crate::job::Jobs;
use holon_api::trace::{Activity, Program, Record, Slice};
use holon_api::ProcessId;
use holon_uapi::proc::{ProcInfo, PROXY_SAVED_GID, PSTATE_MOVING, ROLE_RESTORING, ROLE_SURROGATE};
use std::borrow::Cow;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Instant;

/// What all threads of one sample have in common.
pub(super) struct Context<'a> {
    pub(super) jobs: &'a Jobs,
    pub(super) job: u32,
    pub(super) is_home: bool,
    /// The start of the trace.
    pub(super) origin: Instant,
    /// When the previous sample began.
    pub(super) previous_us: u64,
    /// Space for the content of a file.
    pub(super) scratch: &'a mut [u8],
    pub(super) records: Vec<Record>,
}

pub(super) fn micros_since(origin: Instant) -> u64 {
    origin.elapsed().as_micros().try_into().unwrap_or(u64::MAX)
}

/// The fields of `/proc/TID/status` that a sample needs. Parsing all of them with `procfs` would
/// take longer than the rest of the sample.
#[derive(Debug, Default, PartialEq, Eq)]
struct Status {
    name: String,
    state: char,
    pid: u32,
    tid: u32,
    sleeps: u64,
}

impl Status {
    /// Returns `None` for a task that is not part of the job's work: its init, or a proxy.
    fn parse(text: &str) -> Option<Self> {
        let mut status = Self::default();
        for (key, value) in text.lines().filter_map(|line| line.split_once(':')) {
            let number = |index| value.split_ascii_whitespace().nth(index)?.parse::<u32>().ok();
            match key {
                "Name" => status.name = value.trim().to_owned(),
                "State" => status.state = value.trim().chars().next()?,
                "Gid" if number(2) == Some(PROXY_SAVED_GID) => return None,
                "NStgid" => status.pid = number(1)?,
                "NSpid" => status.tid = number(1)?,
                "voluntary_ctxt_switches" => status.sleeps = value.trim().parse().ok()?,
                _ => {}
            }
        }
        (status.pid > 1).then_some(status)
    }
}

fn read<'a>(file: &File, scratch: &'a mut [u8]) -> Option<Cow<'a, str>> {
    let len = file.read_at(scratch, 0).ok()?;
    Some(String::from_utf8_lossy(&scratch[..len]))
}

/// A task in the job's cgroup.
pub(super) struct Thread {
    host_tid: i32,
    schedstat: File,
    status: File,
    /// The content of `schedstat` at the last sample.
    counters: Option<[u64; 3]>,
    /// `None` for a task that is not shown.
    shown: Option<(Program, Account)>,
}

impl Thread {
    pub(super) fn open(host_tid: i32) -> Option<Self> {
        let open = |name| File::open(format!("/proc/{host_tid}/{name}")).ok();
        let (schedstat, status) = (open("schedstat")?, open("status")?);
        Some(Self { host_tid, schedstat, status, counters: None, shown: None })
    }

    /// Ends the thread's track.
    pub(super) fn close(&mut self, records: &mut Vec<Record>) {
        records.extend(self.shown.take().map(|(program, _)| Record::Gone(program.tid)));
    }

    /// Records the time since the last sample. Returns `None` if the thread has exited.
    pub(super) fn sample(&mut self, context: &mut Context<'_>) -> Option<()> {
        let text = read(&self.schedstat, context.scratch)?;
        let mut numbers = text.split_ascii_whitespace().map(|word| word.parse::<u64>().ok());
        let counters = [numbers.next()??, numbers.next()??, numbers.next()??];
        let at_us = micros_since(context.origin);
        // A move can end without waking the thread.
        let was_moving =
            self.shown.as_ref().is_some_and(|it| it.1.last.wait == Some(Activity::Move));
        if self.counters.replace(counters) == Some(counters) && !was_moving {
            if let Some((_, account)) = &self.shown {
                self.advance(Sample { at_us, ..account.last }, context);
            }
            return Some(());
        }
        let Some(status) = Status::parse(&read(&self.status, context.scratch)?) else {
            self.close(&mut context.records);
            return Some(());
        };
        let process = ProcessId { job: context.job, pid: status.pid };
        let known = context.jobs.node.device.as_ref().and_then(|it| it.process(process).ok());
        let wait = self.wait(status.state, known.as_ref(), context);
        let (run_us, delay_us) = (counters[0] / 1000, counters[1] / 1000);
        let sample = Sample { at_us, run_us, delay_us, sleeps: status.sleeps, wait };
        self.note_program(status, known, sample, context);
        self.advance(sample, context);
        Some(())
    }

    fn wait(
        &self,
        state: char,
        known: Option<&ProcInfo>,
        context: &mut Context<'_>,
    ) -> Option<Activity> {
        let (role, flags) = known.map_or((0, 0), |it| (it.role, it.state));
        Some(match state {
            'R' => return None,
            _ if role == ROLE_RESTORING || flags & PSTATE_MOVING != 0 => Activity::Move,
            _ if role == ROLE_SURROGATE => Activity::Elsewhere,
            'T' | 't' => Activity::Stopped,
            _ => {
                let file = File::open(format!("/proc/{}/stack", self.host_tid)).ok();
                let stack = file.and_then(|file| read(&file, context.scratch)).unwrap_or_default();
                classify(&stack, context.is_home)
            }
        })
    }

    /// Records the program if it is new, or if its command line has become readable.
    fn note_program(
        &mut self,
        status: Status,
        known: Option<ProcInfo>,
        sample: Sample,
        context: &mut Context<'_>,
    ) {
        let (program, account) = self.shown.get_or_insert_with(|| {
            (Program::default(), Account::new(sample.at_birth(context.previous_us)))
        });
        let is_new = program.tid != status.tid || program.name != status.name;
        if !is_new && !program.command.is_empty() {
            return;
        }
        let command = match status.tid == status.pid {
            true => command(self.host_tid, status.pid, known, context).unwrap_or_default(),
            false => String::new(),
        };
        if is_new || !command.is_empty() {
            let Status { tid, pid, name, .. } = status;
            *program = Program { tid, pid, name, command, at_us: account.last.at_us };
            account.forget_waits();
            context.records.push(Record::Program(program.clone()));
        }
    }

    fn advance(&mut self, sample: Sample, context: &mut Context<'_>) {
        let Some((program, account)) = &mut self.shown else { return };
        let mut start_us = account.last.at_us;
        for (activity, len) in account.advance(sample).into_iter().filter(|(_, len)| *len > 0) {
            let slice = Slice { tid: program.tid, activity, start_us, end_us: start_us + len };
            context.records.push(Record::Slice(slice));
            start_us = slice.end_us;
        }
    }
}

/// The command line of a process, if it can be had without fetching memory from another node.
fn command(
    host_pid: i32,
    pid: u32,
    known: Option<ProcInfo>,
    context: &Context<'_>,
) -> Option<String> {
    let Context { jobs, job, .. } = *context;
    let known = ProcInfo { job, pid: pid.cast_signed(), host_pid, ..known.unwrap_or_default() };
    if !ps::may_run_here(Some(&known)) {
        return None;
    }
    let swapped = jobs.node.device.as_ref().and_then(|device| device.memory_of(None).ok());
    let swapped = swapped.and_then(|all| all.get(&host_pid.unsigned_abs()).copied());
    ps::known_command(&known, swapped.unwrap_or(0), &jobs.commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = "Name:\tcc1: x\nState:\tD (disk sleep)\nGid:\t5\t5\t5\t5\n\
        NStgid:\t900\t17\nNSpid:\t901\t18\nvoluntary_ctxt_switches:\t4\n\
        nonvoluntary_ctxt_switches:\t9\n";

    #[test]
    fn a_status_gives_the_ids_inside_the_job() {
        let wanted = Status { name: "cc1: x".into(), state: 'D', pid: 17, tid: 18, sleeps: 4 };
        assert_eq!(Status::parse(STATUS), Some(wanted));
    }

    #[test]
    fn the_init_and_proxies_are_not_shown() {
        assert_eq!(Status::parse(&STATUS.replace("\t17", "\t1")), None);
        assert_eq!(Status::parse(&STATUS.replace("\t17", "")), None);
        let proxy = STATUS.replace("5\t5\t5\t5", &format!("5\t5\t{PROXY_SAVED_GID}\t5"));
        assert_eq!(Status::parse(&proxy), None);
    }
}
