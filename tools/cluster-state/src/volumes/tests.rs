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

fn stamp(count: u64, is_shared: bool) -> Action {
    Action::Stamp { by: 0, epoch: 1, stamp: Stamp { epoch: 1, count, offset: 4096 }, is_shared }
}

fn counts(volumes: &Volumes) -> Vec<(u32, u64)> {
    volumes.get("v").expect("exists").stamps.iter().map(|(node, it)| (*node, it.count)).collect()
}

#[test]
fn a_copy_must_have_each_stamp_that_has_reached_it() {
    let mut volumes = mirror();
    let new = Replica { node: 2, path: None };
    for (action, expected) in [
        (stamp(3, false), [(0, 3), (1, 3)]),
        (stamp(5, true), [(0, 5), (1, 5)]),
        (stamp(4, true), [(0, 5), (1, 5)]),
        (EXCLUDE, [(0, 5), (1, 5)]),
        (stamp(8, false), [(0, 8), (1, 5)]),
        (Action::Include { by: 0, revision: 3 }, [(0, 8), (1, 8)]),
        (Action::Replace { revision: 4, old: 0, new, secret: "b".into() }, [(1, 8), (2, 8)]),
    ] {
        assert_eq!(apply(&mut volumes, action.clone()), Ok(()), "{action:?}");
        assert_eq!(counts(&volumes), expected, "{action:?}");
    }
    assert_eq!(apply(&mut volumes, stamp(9, true)), Err(Refusal::NotOwner));
}

#[test]
fn an_older_copy_is_accepted_only_as_such_and_the_newer_one_is_kept() {
    let (mut volumes, accept) =
        (mirror(), |is_older| Action::Accept { revision: 3, node: 1, is_older });
    apply(&mut volumes, EXCLUDE).expect("excluded");
    assert_eq!(apply(&mut volumes, accept(false)), Err(Refusal::NoCopy));
    assert_eq!(apply(&mut volumes, accept(true)), Ok(()));
    let stamp = Stamp { epoch: 2, count: 1, offset: 4096 };
    apply(&mut volumes, Action::Stamp { by: 1, epoch: 2, stamp, is_shared: true }).expect("owner");
    let volume = volumes.get("v").expect("exists");
    assert_eq!((volume.node, volume.stale), (1, Some(0)));
    assert_eq!(volume.stamps, [(0, Stamp::GIVEN_UP), (1, stamp)].into());
}

#[test]
fn no_job_and_no_other_node_takes_a_volume_that_is_in_repair() {
    let (mut volumes, take) = (mirror(), Action::Take { epoch: 2, node: 1, job: 7, run: 1 });
    let open = |epoch, node| Action::Open { epoch, node, is_repair: true };
    assert_eq!(apply(&mut volumes, open(1, 0)), Ok(()));
    assert_eq!(apply(&mut volumes, take.clone()), Err(Refusal::InRepair));
    assert_eq!(apply(&mut volumes, open(2, 1)), Err(Refusal::InRepair));
    assert_eq!(apply(&mut volumes, Action::Close { epoch: 1 }), Err(Refusal::Changed));
    assert_eq!(apply(&mut volumes, Action::Close { epoch: 2 }), Ok(()));
    assert_eq!(apply(&mut volumes, take), Ok(()));
    assert_eq!(apply(&mut volumes, open(2, 0)), Err(Refusal::Changed));
}

#[test]
fn a_copy_is_not_refilled_from_one_that_is_in_repair() {
    for (old, expected) in [(1, Err(Refusal::InRepair)), (0, Ok(()))] {
        let (mut volumes, new) = (mirror(), Replica { node: old, path: None });
        apply(&mut volumes, Action::Open { epoch: 1, node: 0, is_repair: true }).expect("opened");
        let replace = Action::Replace { revision: 3, old, new, secret: "b".into() };
        assert_eq!(apply(&mut volumes, replace), expected);
    }
}

#[test]
fn a_mirror_does_not_shrink() {
    let mut volumes = mirror();
    let results = [9, 9, 8].map(|bytes| apply(&mut volumes, Action::Grow { bytes }));
    assert_eq!(results, [Ok(()), Ok(()), Err(Refusal::Smaller)]);
}

#[test]
fn an_owner_whose_copy_was_replaced_loses_the_volume() {
    for node in [0, 2] {
        let (mut volumes, new) = (mirror(), Replica { node, path: None });
        let replace = Action::Replace { revision: 2, old: 0, new, secret: "b".into() };
        assert_eq!(apply(&mut volumes, replace), Ok(()));
        assert_eq!(apply(&mut volumes, EXCLUDE), Err(Refusal::NotOwner));
        assert_eq!(apply(&mut volumes, Action::Take { epoch: 2, node: 1, job: 7, run: 1 }), Ok(()));
        assert_eq!(volumes.get("v").expect("exists").stale, Some(node));
    }
}
