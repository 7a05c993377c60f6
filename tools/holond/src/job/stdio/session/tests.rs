use super::*;

#[test]
fn clients_that_are_back_already_are_left_alone() {
    let (earlier, later) = (10_000_000_000, 20_000_000_000);
    let sessions = Sessions::new(7);
    let connection = || {
        let (ours, _) = std::os::unix::net::UnixStream::pair().expect("a socket pair");
        Arc::new(Connection::new(ours))
    };
    let clients = [earlier + 1, later + 1, 0].map(|theirs| {
        let ours = sessions.add_remote(2, connection());
        sessions.note_theirs(ours, theirs);
        ours
    });
    let there = || clients.map(|ours| sessions.remote(ours).is_some());
    let reply = Reply::Cut { why: String::new() };
    sessions.lose_home(2, Some(later), &reply);
    assert_eq!(there(), [false, true, true]);
    sessions.lose_home(1, None, &reply);
    assert_eq!(there(), [false, true, true], "another home");
    sessions.lose_home(2, None, &reply);
    assert_eq!(there(), [false; 3], "it is down");
}

#[test]
fn a_terminal_is_told_the_end_of_input() {
    assert_eq!(end_of_file(true), [4]);
    assert_eq!(end_of_file(false), [4, 4]);
}

#[test]
fn a_terminal_changes_hands_without_a_gap() {
    let pty = nix::pty::openpty(None, None).expect("a terminal");
    let session = Session {
        id: 1,
        job: 3,
        purpose: Purpose::Foreground,
        client: Client::Peer(1, 1),
        input: Mutex::default(),
        pipe: None,
        reports_input: false,
        stops: Stops::default(),
        gate: InputGate::default(),
        terminal: Some(pty.master.try_clone().expect("another").into()),
        at_line_start: AtomicBool::new(true),
        pumps: Mutex::default(),
        done: Mutex::default(),
        is_cut: AtomicBool::new(false),
        unsent: Mutex::default(),
        has_lost_output: AtomicBool::new(false),
        log_error: Mutex::default(),
    };
    let session = Arc::new(session);
    let jobs = crate::daemon::tests::daemon().jobs.clone();
    jobs.sessions.homes().insert(1, session.clone());
    let mut program = File::from(pty.slave);
    let mut from = File::from(pty.master);
    let mut buffer = [0; 64];
    program.write_all(b"one").expect("written");
    assert_eq!(session.read(&mut from, &mut buffer), 3);
    let ours = jobs.sessions.take_terminal(&jobs, 3).expect("there").expect("had");
    assert_eq!(ours.unsent, b"one", "nobody has got it");
    program.write_all(b"two").expect("written");
    assert_eq!(session.read(&mut from, &mut buffer), 0, "that is for the next session");
    let mut next = File::from(ours.output.expect("there"));
    assert_eq!(next.read(&mut buffer).expect("read"), 3);
}

#[test]
fn a_full_log_disk_is_reported() {
    let jobs = crate::daemon::tests::daemon().jobs.clone();
    jobs.cluster.state().jobs.merge(crate::cluster::record::tests::record(3, 0));
    let (output, mut program) = std::io::pipe().expect("a pipe");
    let ours = DaemonEnds { output: Some(output.into()), ..DaemonEnds::default() };
    let log = File::options().write(true).open("/dev/full").expect("opened");
    let session = begin(&jobs, 3, Client::Nobody, ours, Purpose::Detached(log)).expect("begun");
    program.write_all(b"result").expect("written");
    session.drain();
    assert!(jobs.cluster.job(3).is_some_and(|it| it.ending().log_error.is_some()));
}
