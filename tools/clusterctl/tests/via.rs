//! `--via` and `serve`, with stand-ins for ssh and for the daemon.

use holon_api::arg::Arg;
use holon_api::files::{FilesReply, FilesRequest};
use holon_api::frame::{Connection, Frame};
use holon_api::request::{Reply, Request, RunInput, RunSpec};
use holon_api::rows::{JobRow, List};
use holon_api::ProcessId;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output};

const NOBODY: u32 = 65534;
const SETUP: &str = r#"
mkdir home project
cat >bin/ssh <<END
#!/bin/sh
echo "a message from the login shell"
echo \$\$ >>$PWD/connections
exec env -i HOME=$PWD/home PATH=/usr/bin:/bin $PWD/bin/clusterctl --socket $PWD/socket serve
END
chmod +x bin/ssh
"#;

/// `serve` refuses root.
fn unprivileged(program: &str) -> Command {
    let mut command = Command::new(program);
    if nix::unistd::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// Runs a shell script, in which `via` is the client, and returns its output.
fn play(script: &str) -> String {
    let top = tempfile::tempdir().expect("a directory");
    let [bin, socket]: [PathBuf; 2] = ["bin", "socket"].map(|name| top.path().join(name));
    fs::create_dir(&bin).expect("created");
    // A file that this process has open for writing may be busy in another test's child.
    let copied = Command::new("install").arg(env!("CARGO_BIN_EXE_clusterctl")).arg(&bin).status();
    assert!(copied.expect("started").success());
    let listener = UnixListener::bind(&socket).expect("bound");
    for path in [top.path(), bin.as_path(), socket.as_path()] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).expect("changed");
    }
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|it| answer(&Connection::new(it)))
    });
    let script = format!("{SETUP} cd project; via() {{ clusterctl --via lab \"$@\"; }}\n{script}");
    let mut shell = unprivileged("/bin/sh");
    shell.args(["-ec", &script]).current_dir(top.path()).env("HOME", top.path());
    let output = shell.env("PATH", format!("{}:/usr/bin:/bin", bin.display())).output();
    let output = output.expect("started");
    assert!(output.status.success(), "{output:?}");
    // What a job would inherit depends on how the tests were started.
    let printed = String::from_utf8_lossy(&output.stdout);
    printed.split_inclusive('\n').filter(|line| !line.contains("does not inherit")).collect()
}

fn answer(client: &Connection) {
    let Ok(Some(Frame { value, mut fds, .. })) = client.receive::<Request>() else { return };
    let reply = match (value, fds.pop().map(File::from)) {
        (Request::Run(spec), None) if spec.argv[0].as_bytes() == b"early" => early(client),
        (Request::Run(spec), None) => run(client, &spec),
        (Request::JobList { .. }, _) => Reply::Jobs(List::new("JobList", Vec::<JobRow>::new())),
        (Request::JobWait { .. }, _) => Reply::Exited { status: 0, note: None, again: false },
        (Request::Files(request), _) => Reply::Files(files(&request)),
        (Request::Checkpoint(_), Some(file)) => checkpoint(file),
        other => panic!("unexpected: {other:?}"),
    };
    let _ = client.send(&reply);
}

/// Lists nothing, and recovers one file.
fn files(request: &FilesRequest) -> FilesReply {
    let FilesRequest::Recover { to: Some(to), is_local: true, .. } = request else {
        return FilesReply::Kept(List::new("KeptList", Vec::new()));
    };
    let touched = unprivileged("touch").arg("old").current_dir(to.to_lossy()).status();
    assert!(touched.expect("started").success());
    FilesReply::Done { note: String::new() }
}

/// Fills an empty file, or reports the content of another.
fn checkpoint(mut file: File) -> Reply {
    let mut note = String::new();
    if file.read_to_string(&mut note).expect("read") > 0 {
        return Reply::Done { note };
    }
    file.write_all(b"state").expect("written");
    Reply::JobSaved(Default::default())
}

/// Sends output without having reported a start, and exits with the number of the next signal.
fn early(client: &Connection) -> Reply {
    client.send_with(&Reply::Stdout, b"ready\n", &[]).expect("sent");
    let input = client.receive::<RunInput>().expect("valid").map(|frame| frame.value);
    let Some(RunInput::Signal { signal }) = input else { panic!("no signal") };
    Reply::Exited { status: signal, note: None, again: false }
}

fn run(client: &Connection, spec: &RunSpec) -> Reply {
    let process = ProcessId { job: 7, pid: 2 };
    client.send(&Reply::Started { job: 7, process, streamed: true }).expect("sent");
    let words = spec.env.iter().chain(&spec.argv).map(Arg::to_lossy);
    let output =
        unprivileged("env").arg("-i").args(words).current_dir(spec.cwd.to_lossy()).output();
    let Output { status, stdout, stderr } = output.expect("started");
    let _ = client.send_with(&Reply::Stdout, &stdout, &[]);
    let _ = client.send_with(&Reply::Stderr, &stderr, &[]);
    Reply::Exited { status: status.code().unwrap_or(-1), note: None, again: false }
}

#[test]
fn a_run_takes_one_connection_and_no_secret() {
    let script = r#"echo sent >old; export SECRET=1 CFLAGS=-g
        via run --env A=b -- sh -c 'mv old new; echo $SECRET $CFLAGS $A; exit 3' || echo $?
        ls; cat new; wc -l <../connections"#;
    assert_eq!(play(script), "-g b\n3\nnew\nsent\n1\n");
}

#[test]
fn the_results_of_a_detached_job_are_fetched() {
    let script = "via run -d -- touch result; ls; via job fetch 7 >&2; ls";
    assert_eq!(play(script), "7\nresult\n");
}

#[test]
fn the_results_come_back_if_the_output_has_no_reader() {
    assert_eq!(play("via run -- sh -c 'touch result; seq 20000' | true; ls"), "result\n");
}

#[test]
fn a_withheld_result_fails_the_run_and_can_be_fetched() {
    let script = "echo data >a; echo '*.gz' >.holonignore; via run -- gzip a || echo $?; ls
        rm .holonignore; via job fetch 7 2>&1 | grep -c 'removed.*files recover'; ls";
    assert_eq!(play(script), "125\na\n1\na.gz\n");
}

#[test]
fn a_stash_fails_the_run_and_changes_no_local_file() {
    let script = "git init -q; git config user.name a; git config user.email a@example.org
        echo old >a; git add a; git commit -qm first; echo edited >a; echo new >untracked
        state() { find . -name .holon-conflicts -prune -o -type f -exec cksum {} + | sort; }
        state >../before; via run -- git stash -qu 2>../said || echo $?; state | diff ../before -
        grep -c 'only in the workspace' ../said; find ../home -path '*/.git/refs/stash' | wc -l";
    assert_eq!(play(script), "125\n1\n1\n");
}

#[test]
fn a_job_that_has_changed_nothing_leaves_no_further_copy() {
    let script = "touch a; for _ in 1 2 3; do via run -d -- true >/dev/null; done
        via job fetch 7 >&2; find ../home -name a | wc -l";
    assert_eq!(play(script), "1\n");
}

#[test]
fn a_git_worktree_is_named_at_first_and_after_a_failure() {
    let script = "echo 'gitdir: ../home' >.git
        for it in true true false; do via run -- $it 2>&1 | grep -c 'outside this' || true; done";
    assert_eq!(play(script), "1\n0\n1\n");
}

#[test]
fn a_signal_after_the_first_output_reaches_the_job() {
    let script = "mkfifo ../out; clusterctl --via lab run -- early >../out &
        read line <../out; kill $!; wait $! || echo $?";
    assert_eq!(play(script), "15\n");
}

#[test]
fn a_lost_connection_is_reported_and_changes_no_file() {
    let script = r#"via run -- sh -c 'touch new; kill -9 $(cat ~/../connections)' || echo $?; ls"#;
    assert_eq!(play(script), "125\n");
}

#[test]
fn a_checkpoint_travels_both_ways_and_leaves_no_copy() {
    let script = "via checkpoint 7 --stop --to saved >&2; via restore --check ./saved
        ls ../home/.local/state/holon";
    assert_eq!(play(script), "state\n");
}

#[test]
fn a_job_that_sees_another_path_says_so() {
    assert_eq!(play("via run -- true 2>&1"), "");
    assert!(play("via run -d --portable -- true 2>&1").contains("sees your directory as"));
}

#[test]
fn a_detached_job_that_cannot_move_says_so() {
    assert!(play("via run -d -- true 2>&1").contains("without --portable"));
}

#[test]
fn a_workspace_is_freed_only_once_its_results_are_recovered() {
    let script = "via run -d -- touch result >&2; id=$(via files list | grep -o '^workspace-[^ ]*')
        via files free $id || echo $?; via files recover $id >&2; via files free $id >&2
        ls; via files list | grep -c ^workspace- || true";
    assert_eq!(play(script), "5\nresult\n0\n");
}

#[test]
fn a_workspace_without_a_job_is_only_named() {
    let script = "via run -- true; id=$(via files list | grep -o '^workspace-[^ ]*')
        via files recover $id --to copy 2>&1 | grep -c 'it is the directory'";
    assert_eq!(play(script), "1\n");
}

#[test]
fn the_clusters_kept_versions_are_recovered_to_the_client() {
    assert_eq!(play("via files recover 1 --to copy >&2; ls copy"), "old\n");
}

#[test]
fn a_command_for_nodes_is_refused() {
    assert_eq!(play("via drain node1 || echo $?; test ! -e ../connections"), "2\n");
}
