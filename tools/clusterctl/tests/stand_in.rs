//! The tool beside a stand-in for the daemon: what it does when one of its neighbours goes away.

use holon_api::frame::Connection;
use holon_api::queue::QueueReply;
use holon_api::request::{Attach, Reply, Request, RunInput};
use holon_api::rows::{DrainResult, List, ModuleRow, Moved, ProcessRow, Remaining, Status};
use holon_api::{ApiError, Code, ProcessId, API_VERSION, EXIT_NODE_LOST};
use nix::sys::signal::{kill, Signal};
use nix::sys::wait::{waitpid, WaitPidFlag, WaitStatus};
use nix::unistd::Pid;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// A daemon that answers as it is told.
struct StandIn {
    dir: tempfile::TempDir,
    listener: UnixListener,
}

impl StandIn {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("created");
        let listener = UnixListener::bind(dir.path().join("socket")).expect("bound");
        Self { dir, listener }
    }

    fn tool(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_clusterctl"));
        command.arg("--socket").arg(self.dir.path().join("socket")).args(words);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// The next request, and how to answer it.
    fn asked(&self) -> (Connection, Request) {
        let connection = Connection::new(self.listener.accept().expect("a client").0);
        let frame = connection.receive::<Request>().expect("good").expect("a request");
        (connection, frame.value)
    }
}

fn started(connection: &Connection, streamed: bool) {
    let process = ProcessId { job: 7, pid: 2 };
    connection.send(&Reply::Started { job: 7, process, streamed }).expect("heard");
}

fn exited(connection: &Connection, status: i32, note: Option<&str>, again: bool) {
    let note = note.map(str::to_owned);
    connection.send(&Reply::Exited { status, note, again }).expect("heard");
}

fn outcome(child: Child) -> (Option<i32>, String) {
    let Output { status, stderr, .. } = child.wait_with_output().expect("ended");
    // What a job would inherit depends on how the tests were started.
    let said = String::from_utf8_lossy(&stderr);
    (
        status.code(),
        said.split_inclusive('\n').filter(|it| !it.contains("does not inherit")).collect(),
    )
}

/// `drain node2 2>&1 | head -2`.
#[test]
fn a_drain_goes_on_when_nobody_reads() {
    let daemon = StandIn::new();
    let closed = || std::io::pipe().expect("a pipe").1;
    let mut command = daemon.tool(&["drain", "node2"]);
    let child = command.stdout(closed()).stderr(closed()).spawn().expect("started");
    let (connection, request) = daemon.asked();
    assert!(matches!(request, Request::Drain { .. }));
    connection.send(&Reply::Plan { lines: vec!["plan".into()] }).expect("heard");
    for _ in 0..3 {
        connection.send(&Reply::Progress { line: "moved".into() }).expect("it goes on");
    }
    let result = DrainResult {
        api_version: API_VERSION.into(),
        kind: "DrainResult".into(),
        node: "node2".into(),
        moved: 1,
        stays: Vec::new(),
        left: Remaining::default(),
        safe: false,
        because: vec!["1 process runs here".into()],
        seconds: 1.0,
        ..DrainResult::default()
    };
    connection.send(&Reply::Drained(Box::new(result))).expect("heard");
    assert_eq!(outcome(child).0, Some(4), "not safe, whoever reads that");
}

#[test]
fn output_that_cannot_be_written_is_a_failure() {
    let full = || std::fs::File::options().write(true).open("/dev/full").expect("opened");
    let daemon = StandIn::new();
    let child = daemon.tool(&["run", "--", "cat"]).stdout(full()).spawn().expect("started");
    let (connection, _) = daemon.asked();
    started(&connection, true);
    connection.send_with(&Reply::Stdout, b"data", &[]).expect("heard");
    let (code, said) = outcome(child);
    assert!(code == Some(125) && said.contains("No space left"), "{code:?}: {said}");

    for (status, expected) in [(0, 125), (3, 3)] {
        let child = daemon.tool(&["run", "--", "cat"]).stderr(full()).spawn().expect("started");
        let (connection, _) = daemon.asked();
        started(&connection, true);
        connection.send_with(&Reply::Stderr, b"warning", &[]).expect("heard");
        connection.send_with(&Reply::Stdout, b"data", &[]).expect("heard");
        exited(&connection, status, None, false);
        let output = child.wait_with_output().expect("ended");
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(expected), &b"data"[..]));
    }

    let child = daemon.tool(&["job", "logs", "7"]).stdout(full()).spawn().expect("started");
    let (connection, _) = daemon.asked();
    connection.send_with(&Reply::Stdout, b"data", &[]).expect("heard");
    assert_eq!(outcome(child).0, Some(1));
}

#[test]
fn a_follower_that_has_missed_output_fails() {
    let daemon = StandIn::new();
    let child = daemon.tool(&["job", "logs", "-f", "7"]).spawn().expect("started");
    let (connection, _) = daemon.asked();
    connection.send_with(&Reply::Stdout, b"half a li", &[]).expect("heard");
    let error = ApiError::new(Code::Failure, "cannot read the log", "some output was discarded");
    connection.send(&Reply::Error(error)).expect("heard");
    let Output { status, stdout, stderr } = child.wait_with_output().expect("ended");
    assert_eq!((status.code(), &stdout[..]), (Some(1), &b"half a li"[..]));
    assert!(String::from_utf8_lossy(&stderr).contains("discarded"));
}

#[test]
fn a_command_that_is_too_long_is_called_so() {
    // No daemon needs to be there for that.
    let mut command = StandIn::new().tool(&["run", "--", "true"]);
    // The kernel takes no single one that is longer.
    for name in 0..9 {
        command.env(format!("LONG{name}"), "x".repeat(120_000));
    }
    let (code, said) = outcome(command.spawn().expect("started"));
    assert_eq!(code, Some(125));
    assert!(said.contains("too long") && said.contains("limit is 1048576"), "{said}");
}

/// What `status` prints for the answer, and its exit status.
fn said_of(status: &Status, words: &[&str]) -> (Option<i32>, String) {
    let daemon = StandIn::new();
    let child = daemon.tool(words).spawn().expect("started");
    let (connection, request) = daemon.asked();
    assert!(matches!(request, Request::Status));
    connection.send(&Reply::Status(Box::new(status.clone()))).expect("heard");
    let output = child.wait_with_output().expect("ended");
    (output.status.code(), String::from_utf8(output.stdout).expect("text"))
}

#[test]
fn status_ends_with_another_code_when_something_is_wrong() {
    let module = ModuleRow { loaded: true, ..ModuleRow::default() };
    let mut status =
        Status { quorum: true, nodes_up: 3, nodes_total: 3, module, ..Status::default() };
    assert_eq!(said_of(&status, &["status"]).0, Some(0));
    status.alarms.push("node3 is down".into());
    let (code, text) = said_of(&status, &["status"]);
    assert_eq!(code, Some(11), "it was told, and is no failure of the command");
    assert!(text.ends_with("! node3 is down\n"), "{text}");
    let (code, text) = said_of(&status, &["status", "-o", "json"]);
    assert_eq!(code, Some(11));
    assert!(text.ends_with("\"alarms\":[\"node3 is down\"],\"healthy\":false}\n"), "{text}");
}

#[test]
fn a_warning_is_printed_even_if_the_exit_overtakes_the_start() {
    let daemon = StandIn::new();
    let mut command = daemon.tool(&["run", "--restart", "exec", "--", "true"]);
    let (input, mut writer) = std::io::pipe().expect("a pipe");
    std::io::Write::write_all(&mut writer, b"data").expect("written");
    let child = command.stdin(input).spawn().expect("started");
    let (connection, _) = daemon.asked();
    exited(&connection, 0, None, false);
    started(&connection, false);
    let (status, said) = outcome(child);
    assert!(status == Some(0) && said.contains("cannot repeat"), "{status:?}: {said}");
}

#[test]
fn a_job_outlives_the_daemon() {
    let daemon = StandIn::new();
    let child = daemon.tool(&["run", "--", "make"]).spawn().expect("started");
    let (connection, request) = daemon.asked();
    assert!(matches!(request, Request::Run(_)));
    started(&connection, false);
    drop(connection);
    let (connection, request) = daemon.asked();
    let Request::Attach(Attach { job: 7, terminal: None, lost: false, detached: false }) = request
    else {
        panic!("{request:?}");
    };
    started(&connection, false);
    exited(&connection, 3, None, false);
    assert_eq!(outcome(child), (Some(3), String::new()));
}

/// Sends `SIGTSTP`, and waits until the tool has taken it from its pending signals.
fn press_ctrl_z(tool: Pid) {
    kill(tool, Signal::SIGTSTP).expect("sent");
    let status = || std::fs::read_to_string(format!("/proc/{tool}/status")).expect("running");
    while !status().contains("ShdPnd:\t0000000000000000") {
        std::thread::yield_now();
    }
}

/// Starts `run` as a shell with job control would, so that `SIGTSTP` stops it.
fn stoppable(daemon: &StandIn) -> (Child, Pid) {
    let plain = daemon.tool(&["run", "--", "make"]);
    let mut command = Command::new("env");
    command.arg("--default-signal=TSTP").arg(plain.get_program()).args(plain.get_args());
    command.process_group(0).stdin(Stdio::null()).stderr(Stdio::null());
    let child = command.spawn().expect("started");
    let pid = Pid::from_raw(child.id().cast_signed());
    (child, pid)
}

#[test]
fn a_stop_before_the_report_of_the_start_reaches_the_job() {
    for reconnections in 0..3 {
        let daemon = StandIn::new();
        let (mut child, pid) = stoppable(&daemon);
        let (mut connection, _) = daemon.asked();
        let reconnect = |old: Connection| {
            drop(old);
            daemon.asked().0
        };
        if reconnections > 0 {
            started(&connection, false);
            connection = reconnect(connection);
        }
        press_ctrl_z(pid);
        if reconnections > 1 {
            connection = reconnect(connection);
        }
        started(&connection, false);
        connection.socket().set_read_timeout(Some(Duration::from_secs(60))).expect("set");
        let heard = connection.receive::<RunInput>();
        child.kill().and_then(|()| child.wait()).expect("ended");
        let heard = heard.expect("in time").expect("a signal").value;
        assert!(matches!(heard, RunInput::Signal { signal: libc::SIGSTOP }), "{heard:?}");
    }
}

#[test]
fn a_second_stop_does_not_wait_for_the_daemon() {
    let daemon = StandIn::new();
    let (mut child, pid) = stoppable(&daemon);
    let _unanswered = daemon.asked();
    press_ctrl_z(pid);
    press_ctrl_z(pid);
    let status = waitpid(pid, Some(WaitPidFlag::WUNTRACED));
    child.kill().and_then(|()| child.wait()).expect("ended");
    assert_eq!(status, Ok(WaitStatus::Stopped(pid, Signal::SIGTSTP)));
}

#[test]
fn output_that_is_missing_is_an_error() {
    let daemon = StandIn::new();
    let child = daemon.tool(&["run", "--on", "node2", "--", "make"]).spawn().expect("started");
    let (connection, _) = daemon.asked();
    started(&connection, true);
    drop(connection);
    let (status, said) = outcome(child);
    assert_eq!(status, Some(125), "{said}");
}

#[test]
fn a_client_stays_with_a_job_that_runs_again() {
    let daemon = StandIn::new();
    let words = ["run", "--on", "node3", "--restart", "exec", "--", "make"];
    let child = daemon.tool(&words).spawn().expect("started");
    let (connection, _) = daemon.asked();
    started(&connection, true);
    exited(&connection, EXIT_NODE_LOST, Some("node3 was lost"), true);
    let (connection, request) = daemon.asked();
    assert!(matches!(request, Request::Attach(Attach { job: 7, lost: true, .. })), "{request:?}");
    started(&connection, false);
    connection.send(&Reply::Progress { line: "it runs again on node1".into() }).expect("heard");
    exited(&connection, 0, None, false);
    let (status, said) = outcome(child);
    assert_eq!(status, Some(0));
    let lines: Vec<&str> = said.lines().collect();
    assert_eq!(
        lines,
        ["clusterctl: job 7: node3 was lost", "clusterctl: job 7: it runs again on node1"]
    );
}

#[test]
fn the_loss_of_another_job_is_its_end() {
    let daemon = StandIn::new();
    let child = daemon.tool(&["run", "--on", "node3", "--", "make"]).spawn().expect("started");
    let (connection, _) = daemon.asked();
    started(&connection, true);
    exited(&connection, EXIT_NODE_LOST, Some("node3 was lost"), true);
    assert_eq!(outcome(child).0, Some(EXIT_NODE_LOST));
}

/// `migrate 7` of a job with these heads. One below 10 ends and leaves its successor as an orphan;
/// one from 100 on is refused.
fn job_moved(first: &[u32]) -> (Option<i32>, String, String) {
    let daemon = StandIn::new();
    let mut tool = daemon.tool(&["migrate", "7", "--to", "node2", "-o", "json"]);
    let mut heads = first.to_vec();
    let listener = daemon.listener.try_clone().expect("a copy");
    let row = |&pid: &u32| {
        let (id, node) = (ProcessId { job: 7, pid }, String::from("node1"));
        ProcessRow { id, job: 7, pid, origin: node.clone(), node, ..ProcessRow::default() }
    };
    std::thread::spawn(move || loop {
        let connection = Connection::new(listener.accept().expect("a client").0);
        let reply = match connection.receive::<Request>().expect("good").expect("a request").value {
            Request::Migrate { process, .. } if process.pid >= 100 => {
                let what = format!("can't move {process}");
                Reply::Error(ApiError::new(Code::Refused, what, "(R08 socket)"))
            }
            Request::Migrate { process, .. } => {
                heads.retain(|pid| *pid != process.pid);
                if process.pid < 10 {
                    heads.push(process.pid + 1);
                    Reply::Error(ApiError::new(Code::NotFound, "", "it has ended"))
                } else {
                    Reply::Moved(Moved { process, ..Moved::default() })
                }
            }
            _ => Reply::Processes(List::new("ProcessList", heads.iter().map(row).collect())),
        };
        connection.send(&reply).expect("heard");
    });
    let Output { status, stdout, stderr } = tool.output().expect("ended");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (status.code(), text(stdout), text(stderr))
}

#[test]
fn a_jobs_move_takes_the_orphans_of_a_head_that_ends() {
    let (code, moved, _) = job_moved(&[9]);
    assert!(code == Some(0) && moved.contains("\"7.10\""), "{code:?} {moved}");
    let (code, _, said) = job_moved(&[2]);
    assert!(code == Some(4) && said.contains("7.7"), "{code:?} {said}");
}

#[test]
fn a_jobs_move_goes_on_past_a_refusal() {
    let (code, moved, said) = job_moved(&[100, 101, 20]);
    assert_eq!(code, Some(4));
    assert!(
        moved.contains("\"7.20\"") && said.contains("7.100") && said.contains("7.101"),
        "{said}"
    );
    let (code, moved, said) = job_moved(&[100]);
    assert_eq!((code, &*moved), (Some(5), ""));
    assert!(said.contains("\"why\":\"(R08 socket)\""), "{said}");
}

/// Scripts parse this output, so the same state must still print exactly as it was released.
#[test]
fn released_json_is_printed_unchanged() {
    let top = concat!(env!("CARGO_MANIFEST_DIR"), "/../holond/tests/released");
    let all = std::fs::read_dir(top).expect("the samples").flatten();
    let all: Vec<_> = all.map(|it| it.path().join("json")).filter(|it| it.exists()).collect();
    assert!(all.len() >= 3, "{all:?}");
    all.iter().for_each(|samples| assert_printed_unchanged(samples));
}

fn assert_printed_unchanged(samples: &std::path::Path) {
    fn parse<T: serde::de::DeserializeOwned>(text: &str) -> T {
        serde_json::from_str(text).expect("a sample parses")
    }
    let versions = std::fs::read_to_string(samples.join("version.json")).expect("read");
    let versions: std::collections::HashMap<String, String> = parse(&versions);
    let [tool, holond, module] = ["clusterctl", "holond", "module"].map(|it| &versions[it]);
    let daemon = StandIn::new();
    let mut count = 0;
    for entry in std::fs::read_dir(samples).expect("the samples") {
        let path = entry.expect("a sample").path();
        let name = path.file_stem().and_then(|name| name.to_str()).expect("a name");
        let sample = std::fs::read_to_string(&path).expect("read");
        let reply = match name {
            "job-list" => Reply::Jobs(parse(&sample)),
            "mem-status" => Reply::Memory(parse(&sample)),
            "node-list" => Reply::Nodes(parse(&sample)),
            "ps" => Reply::Processes(parse(&sample)),
            "status" => Reply::Status(parse(&sample)),
            "version" => Reply::Version { daemon: holond.clone(), module: module.clone() },
            other => panic!("no test for the sample {other}"),
        };
        let words: Vec<&str> = name.split('-').chain(["-o", "json"]).collect();
        let child = daemon.tool(&words).spawn().expect("started");
        daemon.asked().0.send(&reply).expect("sent");
        if name == "job-list" {
            let none = QueueReply::Summary(List::new("QueueList", Vec::new()));
            daemon.asked().0.send(&Reply::Queue(none)).expect("sent");
        }
        let printed = child.wait_with_output().expect("ended").stdout;
        let own_version = concat!(r#""clusterctl":""#, env!("CARGO_PKG_VERSION"));
        let expected = sample.replace(&format!(r#""clusterctl":"{tool}"#), own_version);
        // A service has had this field since 0.3.0.
        let expected = expected.replace(r#""scratch":[]}"#, r#""scratch":[],"mode":"active"}"#);
        assert_eq!(String::from_utf8_lossy(&printed), expected, "{}", path.display());
        count += 1;
    }
    assert_eq!(count, 6);
}

/// A submission that has found the socket of a daemon that has exited, and has said so.
fn submit_without_daemon() -> (tempfile::TempDir, Child) {
    let daemon = StandIn::new();
    let mut command = daemon.tool(&["run", "-q", "--", "true"]);
    let StandIn { dir, listener } = daemon;
    drop(listener);
    let path = dir.path().join("socket");
    // A child of another test may share the listener until its exec.
    while std::os::unix::net::UnixStream::connect(&path).is_ok() {
        std::thread::yield_now();
    }
    let mut child = command.spawn().expect("started");
    let mut said = String::new();
    let mut stderr = std::io::BufReader::new(child.stderr.as_mut().expect("a pipe"));
    std::io::BufRead::read_line(&mut stderr, &mut said).expect("read");
    assert!(said.contains("waiting"), "{said}");
    (dir, child)
}

#[test]
fn a_submission_outlasts_a_restart_of_the_daemon() {
    let (dir, child) = submit_without_daemon();
    let listener = UnixListener::bind(dir.path().join("new")).expect("bound");
    std::fs::rename(dir.path().join("new"), dir.path().join("socket")).expect("renamed");
    let (connection, request) = StandIn { dir, listener }.asked();
    assert!(matches!(request, Request::Run(spec) if spec.queue));
    started(&connection, false);
    let output = child.wait_with_output().expect("ended");
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"7\n"[..]));
}

#[test]
fn a_signal_ends_a_submission_that_waits_for_the_daemon() {
    let (_dir, mut child) = submit_without_daemon();
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM).expect("sent");
    let status = child.wait().expect("ended");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(libc::SIGTERM));
}
