//! Builds the rows of `clusterctl ps` for the job processes that run on this node.

use super::cgroup::{self, Instance};
use super::proc_status;
use super::users::user_name;
use holon_api::rows::ProcessRow;
use holon_api::{arg, ProcessId, ProcessState};
use holon_uapi::proc::{ProcInfo, PSTATE_MOVING, ROLE_BODY, ROLE_RESTORING, ROLE_SURROGATE};
use parking_lot::Mutex;
use procfs::process::Status;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

const PAGE_BYTES: u64 = 4096;
/// How long a command line is kept that nobody has asked for.
const COMMAND_TIME: Duration = Duration::from_secs(600);

/// The home and owner of a job. The owner's name comes from the job record, because it may only
/// exist on the home node.
pub(crate) struct JobFacts {
    /// The name of its home.
    pub(crate) home: String,
    /// The UID under which it was started.
    pub(crate) uid: u32,
    /// That user's name.
    pub(crate) user: String,
}

impl JobFacts {
    /// The facts of a job that runs here, but of which this node has no record.
    fn unknown(uid: u32) -> Self {
        Self { home: "unknown".into(), uid, user: user_name(uid) }
    }
}

/// The fields of `/proc/PID/status` that the rows need.
#[derive(Debug, Default, PartialEq, Eq)]
struct Facts {
    name: String,
    state: char,
    uid: u32,
    inner_pid: u32,
    parent: i32,
    group: i32,
    resident_bytes: u64,
}

/// The result of reading a process's status.
#[derive(Debug, PartialEq, Eq)]
enum Look {
    /// A process of the job.
    Process(Facts),
    /// It has gone, or is none of the job's own, such as its init or a proxy.
    Nothing,
    /// It exists, but its status cannot be read.
    Unread,
}

/// A descendant or thread that blocks a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Culprit {
    /// Its ID in the job's PID namespace.
    pub(crate) id: u32,
    pub(crate) name: String,
    /// The kernel function in which it sleeps.
    pub(crate) waits_in: Option<String>,
}

/// Describes the task with this host PID, if it still exists.
pub(crate) fn culprit(number: i32) -> Option<Culprit> {
    let Look::Process(Facts { name, inner_pid: id, .. }) = look_at(number) else { return None };
    let waits_in = fs::read_to_string(format!("/proc/{number}/wchan")).ok().filter(|it| it != "0");
    Some(Culprit { id, name: name.escape_debug().to_string(), waits_in })
}

fn look_at(pid: i32) -> Look {
    classify(proc_status::read(pid))
}

fn classify(status: io::Result<Status>) -> Look {
    let status = match status {
        Ok(status) => status,
        Err(error) if error.kind() == ErrorKind::NotFound => return Look::Nothing,
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Look::Nothing,
        Err(_) => return Look::Unread,
    };
    if status.sgid == holon_uapi::proc::PROXY_SAVED_GID {
        return Look::Nothing;
    }
    // The PID in our namespace, then in the job's, then in those that the job has created.
    let inner_pid = match *status.nspid.as_deref().unwrap_or_default() {
        // It is outside of any job, or it is the job's init.
        [_] | [_, 1, ..] => return Look::Nothing,
        [] | [_, 0, ..] => return Look::Unread,
        [_, pid, ..] => pid.unsigned_abs(),
    };
    Look::Process(Facts {
        state: status.state.chars().next().unwrap_or_default(),
        uid: status.euid,
        inner_pid,
        parent: status.ppid,
        group: status.nspgid.and_then(|ids| ids.first().copied()).unwrap_or(0),
        resident_bytes: (status.rssanon.unwrap_or(0) + status.rssshmem.unwrap_or(0)) << 10,
        name: status.name,
    })
}

fn state_of(letter: char) -> ProcessState {
    match letter {
        'R' => ProcessState::Running,
        'S' | 'I' => ProcessState::Sleeping,
        'D' => ProcessState::Waiting,
        'T' | 't' => ProcessState::Stopped,
        'Z' | 'X' => ProcessState::Zombie,
        _ => ProcessState::Unknown,
    }
}

fn command(pid: i32, name: &str) -> String {
    let mut bytes = Vec::new();
    // Read no more than can be displayed. After an error, the part that was read is used.
    let most = u64::try_from(arg::COMMAND_LEN_MAX + 1).unwrap_or(u64::MAX);
    let _ = File::open(format!("/proc/{pid}/cmdline"))
        .and_then(|file| file.take(most).read_to_end(&mut bytes));
    let words: Vec<_> = bytes.split(|b| *b == 0).filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        return format!("[{name}]");
    }
    let text = words.iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ");
    arg::shortened(text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect())
}

/// A cache of command lines.
///
/// A command line is stored in the process's memory. While that memory is on another node, reading
/// `/proc/PID/cmdline` would fetch it and could block on that node.
#[derive(Default)]
pub(crate) struct Commands(Mutex<HashMap<ProcessId, (String, Instant)>>);

impl Commands {
    /// Notes the command line of a process that is here or comes soon.
    fn note(&self, id: ProcessId, command: String) {
        self.note_all([(id, command)]);
    }

    /// Like [`Self::note`], for the processes of a tree.
    pub(crate) fn note_all(&self, all: impl IntoIterator<Item = (ProcessId, String)>) {
        let (mut known, now) = (self.0.lock(), Instant::now());
        known.retain(|_, (_, at)| at.elapsed() < COMMAND_TIME);
        known.extend(all.into_iter().map(|(id, command)| (id, (command, now))));
    }

    fn of(&self, id: ProcessId, is_here: bool, name: &str, read: impl Fn() -> String) -> String {
        if is_here {
            let command = read();
            self.note(id, command.clone());
            return command;
        }
        let mut known = self.0.lock();
        let Some((command, at)) = known.get_mut(&id) else {
            return format!("[{name}]");
        };
        *at = Instant::now();
        command.clone()
    }
}

/// Shortens command lines that take up more than `room` together. Short ones stay whole, and leave
/// their share to the others.
pub(crate) fn fit<'a>(commands: impl Iterator<Item = &'a mut String>, mut room: usize) {
    let mut commands: Vec<&mut String> = commands.collect();
    if commands.iter().map(|command| command.len()).sum::<usize>() <= room {
        return;
    }
    commands.sort_by_key(|command| command.len());
    let count = commands.len();
    for (done, command) in commands.into_iter().enumerate() {
        *command = arg::shortened_to(std::mem::take(command), room / (count - done));
        room = room.saturating_sub(command.len());
    }
}

/// The module's records of local processes, and their counts of remote pages.
pub(crate) struct Elsewhere<'a> {
    /// The module's records of the processes that have moved.
    pub(crate) known: &'a [ProcInfo],
    /// The numbers of pages that are swapped out to other nodes, by host PID.
    pub(crate) swapped: &'a HashMap<u32, u64>,
}

/// A process that was found in a job's cgroup.
pub(crate) struct Found {
    job: u32,
    pid: i32,
    facts: Facts,
}

/// The processes in `instances`, and the number of further ones that could not be read. Call this
/// before querying the module, or a process that arrives in between would have no record.
pub(crate) fn find(instances: &[Instance]) -> (Vec<Found>, u32) {
    let (mut found, mut unread) = (Vec::new(), 0);
    for instance in instances {
        let Ok(pids) = cgroup::processes(*instance) else {
            unread += 1;
            continue;
        };
        for pid in pids {
            match look_at(pid) {
                Look::Process(facts) => found.push(Found { job: instance.job, pid, facts }),
                Look::Nothing => {}
                Look::Unread => unread += 1,
            }
        }
    }
    (found, unread)
}

/// Maps each host PID to the job PID of the process that it would move with. That is its parent or,
/// for an orphan, the leader of its group if that is a child of the init too.
fn parents(found: &[Found]) -> HashMap<i32, u32> {
    let all: HashMap<i32, &Facts> = found.iter().map(|it| (it.pid, &it.facts)).collect();
    let above = |Found { pid, facts, .. }: &Found| {
        let leader =
            all.get(&facts.group).filter(|it| facts.group != *pid && it.parent == facts.parent);
        Some((*pid, all.get(&facts.parent).or(leader)?.inner_pid))
    };
    found.iter().filter_map(above).collect()
}

/// The job PIDs of the processes that would move with the one whose job PID is `root`.
pub(crate) fn descendants(found: &[Found], root: u32) -> Vec<u32> {
    let (parents, mut children) = (parents(found), HashMap::<u32, Vec<u32>>::new());
    for it in found {
        if let Some(parent) = parents.get(&it.pid) {
            children.entry(*parent).or_default().push(it.facts.inner_pid);
        }
    }
    let (mut all, mut todo) = (Vec::new(), vec![root]);
    while let Some(pid) = todo.pop() {
        let below = children.remove(&pid).unwrap_or_default();
        all.extend_from_slice(&below);
        todo.extend(below);
    }
    all
}

/// Whether the process with this host PID certainly has no [`descendants`]. This is much cheaper
/// than listing its job.
pub(crate) fn is_alone(pid: i32) -> bool {
    let Ok(status) = proc_status::read(pid) else { return false };
    let is_leader = status.nspgid.is_none_or(|ids| ids.first() == Some(&pid));
    // Each thread has its own list.
    let children = format!("/proc/{pid}/task/{pid}/children");
    !is_leader && status.threads == 1 && fs::read(children).is_ok_and(|it| it.is_empty())
}

/// Builds the rows of the processes that were found, by host PID. `facts_of` looks up a job.
pub(crate) fn rows(
    (name, slot): (&dyn Fn(u32) -> String, u32),
    found: Vec<Found>,
    elsewhere: &Elsewhere<'_>,
    commands: &Commands,
    facts_of: &dyn Fn(u32) -> Option<JobFacts>,
) -> HashMap<u32, ProcessRow> {
    let known: HashMap<(u32, u32), &ProcInfo> =
        elsewhere.known.iter().map(|p| ((p.job, p.pid.unsigned_abs()), p)).collect();
    let parents = parents(&found);
    let mut rows = HashMap::new();
    for Found { job, pid, facts } in found {
        let about = facts_of(job).unwrap_or_else(|| JobFacts::unknown(facts.uid));
        let id = ProcessId { job, pid: facts.inner_pid };
        let record = known.get(&(job, facts.inner_pid)).copied();
        if !may_run_here(record) {
            continue;
        }
        let number = u32::try_from(pid).unwrap_or(0);
        let swapped = elsewhere.swapped.get(&number).copied().unwrap_or(0);
        let far = swapped.saturating_add(record.map_or(0, |r| r.remote_pages));
        let read = || command(pid, &facts.name);
        let is_whole = far == 0 && !record.is_some_and(is_moving);
        let is_here = is_whole && (record.is_some() || id.origin_slot() == slot);
        let command = commands.of(id, is_here, &facts.name, read);
        let parent = parents.get(&pid).copied().unwrap_or(0);
        let body = record.filter(|it| it.role == ROLE_BODY);
        let origin = match body {
            Some(body) => name(body.slot),
            // An orphan that moves to its job's home leaves no surrogate.
            None if parent == 0 => about.home.clone(),
            None => name(slot),
        };
        let row = row(&name(slot), &about, facts, (id, record, far), command);
        let (has_surrogate, cpu_ms) = (body.is_some(), cpu_ms(pid));
        rows.insert(number, ProcessRow { parent, origin, has_surrogate, cpu_ms, ..row });
    }
    rows
}

/// The CPU time of a process, which a move preserves. Unlike `/proc/PID/stat`, its clock can be
/// read while an exec waits for another node.
fn cpu_ms(pid: i32) -> Option<u64> {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid)).ok()?;
    Duration::from(clock.now().ok()?).as_millis().try_into().ok()
}

/// The command line of a local process. `known` is the module's record of it, and `swapped` its
/// number of remote pages.
pub(crate) fn command_of(known: &ProcInfo, swapped: u64, commands: &Commands) -> String {
    let id = ProcessId { job: known.job, pid: known.pid.unsigned_abs() };
    let is_here = swapped == 0 && known.remote_pages == 0 && !is_moving(known);
    let name = known.comm.split(|b| *b == 0).next().unwrap_or_default();
    let name = String::from_utf8_lossy(name);
    commands.of(id, is_here, &name, || command(known.host_pid, &name))
}

/// Like [`command_of`], but `None` instead of the name in brackets that stands for an unknown one.
pub(crate) fn known_command(known: &ProcInfo, swapped: u64, commands: &Commands) -> Option<String> {
    let nameless = ProcInfo { comm: [0; 16], ..*known };
    Some(command_of(&nameless, swapped, commands)).filter(|command| command != "[]")
}

/// Whether the task may be the running process. A surrogate or a restore helper is not: the row
/// comes from the node of the body, and reading their memory could block.
pub(crate) fn may_run_here(record: Option<&ProcInfo>) -> bool {
    !record.is_some_and(|r| r.role == ROLE_SURROGATE || r.role == ROLE_RESTORING)
}

fn is_moving(record: &ProcInfo) -> bool {
    record.state & PSTATE_MOVING != 0
}

fn row(
    node: &str,
    about: &JobFacts,
    facts: Facts,
    (id, record, far): (ProcessId, Option<&ProcInfo>, u64),
    command: String,
) -> ProcessRow {
    let remote_bytes = far.saturating_mul(PAGE_BYTES);
    ProcessRow {
        id,
        job: id.job,
        pid: facts.inner_pid,
        user: if facts.uid == about.uid { about.user.clone() } else { user_name(facts.uid) },
        home: about.home.clone(),
        node: node.to_owned(),
        state: match record.is_some_and(is_moving) {
            true => ProcessState::Moving,
            false => state_of(facts.state),
        },
        // The kernel counts a page that is elsewhere as resident.
        local_bytes: facts.resident_bytes.saturating_sub(remote_bytes),
        remote_bytes,
        command,
        ..ProcessRow::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = "Name:\tcounter\nState:\tS (sleeping)\nTgid:\t4711\nPid:\t4711\n\
        Uid:\t1000\t1001\t1000\t1000\nNSpid:\t4711\t65537\nVmRSS:\t     900 kB\n\
        RssAnon:\t     100 kB\nRssFile:\t     796 kB\nRssShmem:\t       4 kB\n";

    fn parse_status(lines: &[u8]) -> Look {
        classify(proc_status::parse(&proc_status::tests::sample(lines)))
    }

    fn facts() -> Facts {
        match parse_status(STATUS.as_bytes()) {
            Look::Process(facts) => facts,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn reads_a_status() {
        let facts = facts();
        assert_eq!(facts.inner_pid, 65_537);
        assert_eq!((facts.uid, facts.state, facts.resident_bytes), (1001, 'S', 104 * 1024));
        assert_eq!(facts.name, "counter");
    }

    #[test]
    fn a_name_that_is_no_text_hides_no_process() {
        // The kernel cuts a name at 15 bytes, here within a character.
        let cut = &"проверка".as_bytes()[..15];
        let bytes = [b"Name:\t", cut, &STATUS.as_bytes()["Name:\tcounter".len()..]].concat();
        assert!(std::str::from_utf8(&bytes).is_err());
        let Look::Process(facts) = parse_status(&bytes) else { panic!("overlooked") };
        assert_eq!((facts.inner_pid, facts.name.chars().count()), (65_537, 8));
    }

    #[test]
    fn what_does_not_tell_its_number_is_there() {
        assert_eq!(classify(proc_status::parse(b"")), Look::Unread);
        assert_eq!(parse_status(STATUS.replace("65537", "x").as_bytes()), Look::Unread);
        let own = i32::try_from(std::process::id()).expect("a PID");
        assert_ne!(look_at(own), Look::Unread);
        assert_eq!(look_at(i32::MAX), Look::Nothing, "no such process");
    }

    #[test]
    fn an_orphan_goes_with_the_head_of_its_group() {
        const INIT: i32 = 9;
        let all = [(10, INIT, 10), (11, 10, 11), (12, INIT, 10), (13, INIT, 11), (14, INIT, 8)];
        let found = all.map(|(pid, parent, group): (i32, _, _)| {
            let inner_pid = pid.unsigned_abs() + 100;
            Found { job: 3, pid, facts: Facts { parent, group, inner_pid, ..Facts::default() } }
        });
        assert_eq!(parents(&found), HashMap::from([(11, 110), (12, 110)]));
    }

    #[test]
    fn a_tree_has_its_grandchildren_and_orphans_but_no_siblings() {
        const INIT: i32 = 9;
        let all = [(10, INIT, 10), (11, 10, 10), (12, 11, 10), (13, INIT, 10), (14, INIT, 14)];
        let found = all.map(|(pid, parent, group): (i32, _, _)| {
            let inner_pid = pid.unsigned_abs() + 100;
            Found { job: 3, pid, facts: Facts { parent, group, inner_pid, ..Facts::default() } }
        });
        assert_eq!(descendants(&found, 110), [111, 113, 112]);
        assert_eq!(descendants(&found, 111), [112]);
        assert!(descendants(&found, 114).is_empty());
    }

    #[test]
    fn a_parent_or_the_leader_of_a_group_is_not_alone() {
        use std::os::unix::process::CommandExt;
        let mut sleep = std::process::Command::new("sleep");
        let mut leader = sleep.arg("600").process_group(0).spawn().expect("it starts");
        let alone = [leader.id(), std::process::id()].map(|pid| is_alone(pid.cast_signed()));
        leader.kill().and_then(|()| leader.wait()).expect("it ends");
        assert_eq!(alone, [false, false]);
    }

    #[test]
    fn cpu_time_is_that_of_the_process() {
        let own = std::process::id().cast_signed();
        let now = || {
            let time = nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID.now().expect("a clock");
            Duration::from(time).as_millis()
        };
        let (before, read, after) = (now(), cpu_ms(own).expect("it exists"), now());
        assert!((before..=after).contains(&read.into()), "{before} {read} {after}");
        assert_eq!(cpu_ms(5_000_000), None, "no PID is that large");
    }

    #[test]
    fn init_and_strangers_have_no_row() {
        let parse = |text: String| parse_status(text.as_bytes());
        assert_eq!(parse(STATUS.replace("65537", "1")), Look::Nothing, "the job's init");
        assert_eq!(parse(STATUS.replace("\t65537", "")), Look::Nothing, "not in the namespace");
    }

    #[test]
    fn long_commands_make_room_for_each_other() {
        let mut commands = ["x".repeat(1000), "short".into(), "y".repeat(500)];
        fit(commands.iter_mut(), 2000);
        assert_eq!(commands[0].len(), 1000, "there is room for all");
        fit(commands.iter_mut(), 805);
        assert_eq!(commands.iter().map(String::len).collect::<Vec<_>>(), [400, 5, 400]);
    }

    #[test]
    fn a_command_line_that_is_elsewhere_is_not_fetched() {
        let commands = Commands::default();
        let id = ProcessId { job: 3, pid: 17 };
        let fetch = || -> String { panic!("fetched") };
        assert_eq!(commands.of(id, false, "counter", fetch), "[counter]");
        assert_eq!(commands.of(id, true, "counter", || "counter 1".into()), "counter 1");
        assert_eq!(commands.of(id, false, "counter", fetch), "counter 1");
        commands.note(id, "counter 2".into());
        assert_eq!(commands.of(id, false, "counter", fetch), "counter 2", "told by its source");
    }

    #[test]
    fn a_surrogate_is_no_second_process() {
        let record = |role| ProcInfo { role, remote_pages: 2, ..ProcInfo::default() };
        let about = JobFacts { home: "node1".into(), uid: 1001, user: "joe".into() };
        let make = |r: Option<&ProcInfo>| {
            let id = ProcessId { job: 3, pid: facts().inner_pid };
            let far = r.map_or(0, |r| r.remote_pages);
            row("node1", &about, facts(), (id, r, far), "counter".into())
        };
        assert_eq!(make(None).user, "joe");
        assert!(may_run_here(None) && may_run_here(Some(&record(2))));
        assert!(!may_run_here(Some(&record(ROLE_SURROGATE))));
        assert!(!may_run_here(Some(&record(ROLE_RESTORING))));
        assert_eq!(make(None).remote_bytes, 0);
        assert_eq!(make(Some(&record(2))).remote_bytes, 8192);
    }
}
