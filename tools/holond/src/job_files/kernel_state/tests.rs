use super::format::{Header, Identity, Origin, Queue, Semaphores, State, Unnamed, ITEMS_MAX};
use super::stored::check_readable;
use super::survey::Survey;
use crate::host::users::account;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

const OF_ROOT: Header = Header { id: 3, key: 7, mode: 0o600, owner: (0, 0), creator: (0, 0) };

fn file(origin: Origin) -> Unnamed {
    let identity = Identity { number: 3, born_ns: 4, origin };
    Unnamed {
        identity,
        shown: [2, 3],
        len: 5,
        mode: 0o600,
        owner: (0, 0),
        accessed: (1, 2),
        modified: (3, 4),
        extended: Vec::new(),
    }
}

fn state() -> State {
    State {
        files: vec![file(Origin::Segment { header: OF_ROOT, is_removed: true })],
        semaphores: vec![Semaphores { header: OF_ROOT, values: vec![1, 0], was_used: true }],
        queues: vec![Queue { header: OF_ROOT, capacity: 100, messages: vec![(9, vec![65])] }],
    }
}

#[test]
fn the_stored_form_stays_readable() {
    let text = r#"{"files": [{"identity": {"number": 3, "born_ns": 4,
        "origin": {"segment": {"header": HEADER, "is_removed": true}}},
        "shown": [2, 3],
        "len": 5, "mode": 384, "owner": [0, 0], "accessed": [1, 2], "modified": [3, 4]}],
        "semaphores": [{"header": HEADER, "values": [1, 0], "was_used": true}],
        "queues": [{"header": HEADER, "capacity": 100, "messages": [[9, [65]]]}]}"#;
    let header = r#"{"id": 3, "key": 7, "mode": 384, "owner": [0, 0], "creator": [0, 0]}"#;
    let read: State = serde_json::from_str(&text.replace("HEADER", header)).expect("valid");
    assert_eq!(read, state());
    let others = r#"["anonymous", {"deleted": {"path": "/a"}}, {"linked": {"path": "/b"}},
        {"memfd": {"name": "c", "seals": 1}}]"#;
    assert!(serde_json::from_str::<[Origin; 4]>(others).is_ok());
}

#[test]
fn an_exported_state_belongs_to_its_caller() {
    let (nobody, mut state) = (account("nobody").expect("everywhere"), state());
    assert!(state.clone().confine(&nobody, 99).is_err(), "only root may enlarge a queue");
    state.confine(&nobody, 100).expect("within the limit");
    let own = (nobody.uid, nobody.gid);
    assert_eq!(state.files[0].owner, own);
    assert_eq!(state.headers().filter(|it| (it.owner, it.creator) == (own, own)).count(), 3);
}

#[test]
fn invalid_or_oversized_state_is_refused() {
    let changes: [fn(&mut State); 8] = [
        |it| it.files[0].extended.push(("security.capability".into(), Vec::new())),
        |it| it.files[0].extended.push(("user.large".into(), vec![0; 1 << 20])),
        |it| it.files[0].modified.1 = -1,
        |it| it.files.extend(state().files),
        |it| it.files[0].len = u64::MAX,
        |it| it.semaphores[0].values = vec![0; ITEMS_MAX + 1],
        |it| it.queues[0].messages = vec![(1, Vec::new()); ITEMS_MAX + 1],
        |it| it.queues[0].messages[0].1 = vec![0; 3 << 20],
    ];
    for change in changes {
        let mut state = state();
        assert!(state.check_limits().is_ok());
        change(&mut state);
        assert!(state.check_limits().is_err());
    }
}

#[test]
fn an_export_has_only_what_its_user_can_read() {
    holon_simkit::needs_root!();
    let nobody = account("nobody").expect("everywhere");
    assert!(check_readable(&mut Survey { state: state(), files: Vec::new() }, &nobody).is_err());
    let files = vec![file(Origin::Deleted { path: std::ffi::OsStr::new("/tmp/x").into() })];
    let state = State { files, ..State::default() };
    let mut survey = Survey { state, files: vec![tempfile::tempfile().expect("a file")] };
    for (mode, is_readable) in [(0o622, false), (0o644, true)] {
        survey.files[0].set_permissions(Permissions::from_mode(mode)).expect("ours");
        assert_eq!(check_readable(&mut survey, &nobody).is_ok(), is_readable);
    }
}

#[test]
fn a_copy_keeps_the_set_id_bits_that_its_user_could_set() {
    let [root, nobody] = ["root", "nobody"].map(|name| account(name).expect("everywhere"));
    let mode = |owner, of| Unnamed { mode: 0o7751, owner, ..file(Origin::Anonymous) }.mode_for(of);
    assert_eq!(mode((nobody.uid, nobody.gid), &nobody), 0o7751);
    assert_eq!(mode((nobody.uid, 0), &nobody), 0o5751);
    assert_eq!(mode((0, nobody.gid), &nobody), 0o1751);
    assert_eq!(mode((nobody.uid, nobody.gid), &root), 0o7751);
}
