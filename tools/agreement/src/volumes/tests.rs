use super::*;
use crate::{Claim, Grant, Position};

/// Applies an action while run 1 of job 7 is granted to node 1.
fn apply(volumes: &mut Volumes, action: Action) -> Result<(), Refusal> {
    let (mut runs, at) = (Runs::default(), Position { run: 1, home: 1, ..Position::default() });
    runs.claim(&Claim { job: 7, after: at.clone(), grant: Grant { at, ..Grant::default() } });
    volumes.apply(&Change { name: "v".into(), id: 9, action }, &runs)
}

/// A mirror on nodes 0 and 1, which node 0 owns at epoch 1 and revision 2.
fn mirror() -> Volumes {
    let replicas = [0, 1].map(|node| Replica { node, path: Some("/dev/vdb".into()) });
    let storage = Storage::Mirror(Mirror { number: 1, secret: "a".into(), bytes: 1, replicas });
    let mut volumes = Volumes::default();
    apply(&mut volumes, Action::Create { storage, uid: 0, node: 0 }).expect("created");
    assert_eq!(apply(&mut volumes, TAKE), Err(Refusal::Unformatted));
    let file_system = FileSystem { kind: "ext4".into(), uuid: "1".into() };
    apply(&mut volumes, Action::Formatted(file_system)).expect("formatted");
    volumes
}

const TAKE: Action = Action::Take { epoch: 1, node: 1, job: 7, run: 1 };
const EXCLUDE: Action = Action::Exclude { by: 0, node: 1 };

#[test]
fn only_one_side_of_a_split_mirror_continues() {
    for (first, second) in [(TAKE, EXCLUDE), (EXCLUDE, TAKE)] {
        let mut volumes = mirror();
        assert_eq!(apply(&mut volumes, first.clone()), Ok(()));
        assert!(apply(&mut volumes, second).is_err());
        assert_eq!(apply(&mut volumes, first), Ok(()), "a repeated proposal");
    }
}

#[test]
fn a_superseded_run_or_epoch_takes_nothing() {
    for (epoch, node, run) in [(1, 1, 0), (1, 0, 1), (0, 1, 1)] {
        assert!(apply(&mut mirror(), Action::Take { epoch, node, job: 7, run }).is_err());
    }
}

#[test]
fn a_late_include_does_not_undo_the_next_exclude() {
    let (mut volumes, include) = (mirror(), |revision| Action::Include { by: 0, revision });
    apply(&mut volumes, EXCLUDE).expect("revision 3");
    apply(&mut volumes, EXCLUDE).expect("revision 4");
    assert_eq!(apply(&mut volumes, include(3)), Err(Refusal::Changed));
    assert_eq!(apply(&mut volumes, include(4)), Ok(()));
    assert_eq!(apply(&mut volumes, TAKE), Ok(()));
}

#[test]
fn the_last_current_copy_is_never_given_up() {
    let mut volumes = mirror();
    let replace = |old, node| {
        let new = Replica { node, path: None };
        Action::Replace { revision: 3, old, new, secret: "b".into() }
    };
    apply(&mut volumes, EXCLUDE).expect("excluded");
    for action in [Action::Exclude { by: 0, node: 0 }, replace(0, 2), replace(1, 0)] {
        assert_eq!(apply(&mut volumes, action), Err(Refusal::LastCopy));
    }
    apply(&mut volumes, replace(1, 2)).expect("replaced");
    let volume = volumes.get("v").expect("exists");
    assert_eq!([0, 1, 2].map(|node| volume.is_current_on(node)), [true, false, false]);
}

#[test]
fn a_name_or_device_belongs_to_one_volume() {
    for (name, refusal) in [("v", Refusal::Exists), ("w", Refusal::Overlaps("v".into()))] {
        let storage = Storage::Disk { path: "/dev/vdb".into() };
        let action = Action::Create { storage, uid: 0, node: 0 };
        let change = Change { name: name.into(), id: 1, action };
        assert_eq!(mirror().apply(&change, &Runs::default()), Err(refusal));
    }
}

#[test]
fn only_older_keys_of_the_same_volume_are_preempted() {
    let [old, own, new, foreign] = [key(9, 1), key(9, 2), key(9, 3), key(8, 1)];
    assert_eq!(next_step(own, &[old]), Step::Register);
    assert_eq!(next_step(own, &[own, old]), Step::Preempt(old));
    assert_eq!(next_step(own, &[own, own]), Step::Reserve);
    assert_eq!(next_step(own, &[old, own, new]), Step::GiveUp(new));
    assert_eq!(next_step(own, &[foreign]), Step::GiveUp(foreign));
}
