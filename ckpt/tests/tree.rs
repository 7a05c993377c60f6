//! Images of process trees.

mod common;

use ckpt::error::Field;
use ckpt::id::{GlobalPid, Pid};
use ckpt::object::process_state::Zombie;
use ckpt::object::vfork::Vfork;
use ckpt::object::vma::{Vma, VmaFlags, VmaKind};
use ckpt::tree::{self, ProcessIds};
use ckpt::{diff, Body, DiffLimits, EncodeError, Manifest};
use holon_simkit::Rng;

fn member(pid: u32, parent: u32) -> Manifest {
    let mut it = common::live(&mut Rng::new(1));
    (it.subject.process, it.subject.parent_pid) = (GlobalPid::new(1, pid), Pid(parent));
    it
}

fn image(members: &[Manifest]) -> Vec<u8> {
    members.iter().flat_map(|it| it.encode().expect("encodes")).collect()
}

#[test]
fn parents_come_before_their_children() {
    let good = vec![member(9, 0), member(5, 9), member(7, 5)];
    assert_eq!(tree::decode(&image(&good)), Ok(good));
    assert!(tree::decode(&image(&[member(9, 1), member(5, 1)])).is_ok(), "orphans");
    for bad in [member(5, 7), member(9, 9)] {
        assert!(tree::decode(&image(&[member(9, 0), bad])).is_err());
    }
    assert!(tree::decode(&[]).is_err() && tree::parts(&[0; 64]).is_err());
}

#[test]
fn the_child_of_a_vfork_needs_its_parent_and_has_no_mappings() {
    let vforked = |parent, waiter, has_mappings| {
        let mut it = member(5, parent);
        let Body::Live(memory) = &mut it.body else { unreachable!() };
        memory.vfork = Some(Vfork { waiter: Pid(waiter), shares_memory: true, exit_signal: 17 });
        (memory.vmas.0, memory.pagemap) = Default::default();
        let mapping = Vma { start: 4096, end: 8192, flags: VmaFlags::READ, kind: VmaKind::Anon };
        memory.vmas.0.extend(Some(mapping).filter(|_| has_mappings));
        it
    };
    let good = vec![member(9, 0), vforked(9, 10, false)];
    assert_eq!(tree::decode(&image(&good)), Ok(good));
    assert!(tree::decode(&image(&[vforked(0, 10, false)])).is_err(), "a root");
    for bad in [vforked(1, 10, false), vforked(9, 10, true)] {
        assert!(tree::decode(&image(&[member(9, 0), bad])).is_err());
    }
    let changed = |waiter| {
        let limits = DiffLimits { changes_max: 1 };
        diff(&vforked(9, 10, false), &vforked(9, waiter, false), limits).is_err()
    };
    assert_eq!([10, 11].map(changed), [false, true]);
}

#[test]
fn groups_and_sessions_that_can_be_made_again() {
    let cases = [
        ([9, 3, 3, 2], false),
        ([10, 9, 3, 2], true),
        ([11, 9, 12, 2], true),
        ([12, 9, 12, 2], true),
        ([13, 9, 13, 13], true),
        ([14, 13, 13, 13], true),
        // Its group's leader is gone; it was born before its parent's session, or group.
        ([15, 9, 8, 2], false),
        ([16, 13, 16, 2], false),
        ([17, 12, 3, 2], false),
    ];
    let all = cases.map(|(ids, _)| ids.map(Pid)).map(|[pid, parent, group, session]| ProcessIds {
        pid,
        parent,
        group,
        session,
    });
    assert_eq!(all.map(|it| it.can_be_rebuilt(&all)), cases.map(|(_, can)| can));
    let joining = all.iter().filter(|it| !it.is_born_in_group(&all));
    assert!(joining.map(|it| it.pid.0).eq([11, 15, 17]));
}

#[test]
fn descendants_can_stay_in_the_former_group_of_the_root() {
    let cases = [
        ([9, 1, 9, 9], false),
        ([10, 9, 3, 2], true),
        ([11, 10, 3, 2], true),
        ([12, 9, 9, 9], false),
        // It is in another group without a leader; its parent has left the group.
        ([13, 9, 8, 2], false),
        ([14, 12, 3, 2], false),
    ];
    let mut all = cases
        .map(|(ids, _)| ids.map(Pid))
        .map(|[pid, parent, group, session]| ProcessIds { pid, parent, group, session });
    assert_eq!(all.map(|it| it.has_stayed_in(Pid(3), &all)), cases.map(|(_, has)| has));
    assert!(!all[3].has_stayed_in(Pid(9), &all), "the head still leads that group");
    all[0].group = Pid(12);
    assert!(!all[1].has_stayed_in(Pid(3), &all), "the head leads no group");
}

#[test]
fn the_former_group_is_inherited_and_groups_with_a_leader_are_joined() {
    let mut all = [(9, 9), (10, 3), (11, 9), (12, 12), (13, 12), (14, 77)].map(|(pid, group)| {
        let mut it = member(pid, 9);
        it.subject.group_pid = Pid(group);
        let Body::Live(memory) = &mut it.body else { unreachable!("it runs") };
        memory.process_state.zombies.clear();
        it
    });
    let Body::Live(memory) = &mut all[0].body else { unreachable!("it runs") };
    memory.process_state.zombies.push(Zombie {
        pid: Pid(77),
        name: [0; 16],
        leads_group: true,
        joins: Pid(0),
        status: 0,
        started_ns: 0,
        usage: Default::default(),
    });
    let former = all.each_ref().map(|it| tree::is_in_former_group(&it.subject, &all));
    assert_eq!(former, [false, true, false, false, false, false]);
    let joined = all.each_ref().map(|it| tree::group_to_join(&it.subject, &all));
    assert_eq!(joined, [None, None, None, None, Some(Pid(12)), Some(Pid(77))]);
}

#[test]
fn the_freeze_image_has_only_changed_shared_pages() {
    let with = |bytes: &[u8]| {
        let mut it = member(9, 0);
        let Body::Live(memory) = &mut it.body else { unreachable!("it runs") };
        let kind = VmaKind::Segment { segment: 0, page_offset: 1 };
        memory.vmas.0.push(Vma { start: 1 << 50, end: 1 << 51, flags: VmaFlags::WRITE, kind });
        memory.process_state.segments = vec![bytes.to_vec().into()];
        Manifest::decode(&image(&[it])).expect("decodes")
    };
    let (mut bytes, carry) = (vec![0; 9000], DiffLimits { changes_max: 0 });
    let before = with(&bytes);
    (bytes[1], bytes[8999]) = (1, 2);
    let pages = diff(&before, &with(&bytes), carry).expect("fits").segments;
    let pages: Vec<_> = pages.iter().map(|it| (it.offset, &it.bytes[..])).collect();
    assert_eq!(pages, [(0, &bytes[..4096]), (8192, &bytes[8192..])]);
    assert!(diff(&before, &with(&bytes[1..]), carry).is_err());
}

#[test]
fn a_mapping_of_a_held_file_has_to_stay_as_it_was_prepared() {
    use ckpt::object::vma::Writers::{OnlyTree, Uncached};
    let with = |file, page_offset, writers| {
        let mut it = member(9, 0);
        let Body::Live(memory) = &mut it.body else { unreachable!("it runs") };
        let file = ckpt::object::fs::HomeFile { id: ckpt::id::FileId(file), flags: 2 };
        let kind = VmaKind::Held { file, writers, page_offset };
        memory.vmas.0.push(Vma { start: 1 << 50, end: 1 << 51, flags: VmaFlags::WRITE, kind });
        Manifest::decode(&image(&[it])).expect("decodes")
    };
    let fits = |now| diff(&with(7, 1, Uncached), &now, DiffLimits { changes_max: 9 }).is_ok();
    assert!(fits(with(7, 1, Uncached)));
    let changed = [with(8, 1, Uncached), with(7, 2, Uncached), with(7, 1, OnlyTree)];
    assert_eq!(changed.map(fits), [false; 3]);
}

#[test]
fn zombies_count_as_members() {
    let with_zombies = |pid, parent, count| {
        let mut it = member(pid, parent);
        let Body::Live(memory) = &mut it.body else { unreachable!("it runs") };
        let (name, leads_group) = ([0; 16], false);
        let zombie = Zombie {
            pid: Pid(77),
            name,
            leads_group,
            joins: Pid(0),
            status: 0,
            started_ns: 0,
            usage: Default::default(),
        };
        memory.process_state.zombies = vec![zombie; count];
        it
    };
    let tree = |count| tree::decode(&image(&[with_zombies(9, 0, 511), with_zombies(5, 9, count)]));
    assert!(tree(511).is_ok() && tree(512).is_err());
}

#[test]
fn times_whose_sum_would_wrap_are_refused() {
    let mut part = common::freeze_image(&mut Rng::new(9));
    part.threads.0 = (2..11).map(|id| common::thread(&mut Rng::new(3), id)).collect();
    assert!(part.encode().is_ok());
    part.threads.0.iter_mut().for_each(|thread| thread.usage.system_ns = 1 << 61);
    assert_eq!(part.encode(), Err(EncodeError::Bound(Field::Time)));
    let mut head = member(9, 0);
    head.task.times.own.user_ns = 1 << 63;
    assert_eq!(head.encode(), Err(EncodeError::Bound(Field::Time)));
}

#[test]
fn a_group_without_a_leader_needs_one_parent_that_creates_it() {
    let cases = [
        ([10, 1, 9, 5], false),
        // The rest of a pipeline, and a child of it.
        ([21, 10, 20, 5], true),
        ([22, 10, 20, 5], true),
        ([23, 22, 20, 5], true),
        // Children of two parents.
        ([31, 10, 30, 5], false),
        ([32, 21, 30, 5], false),
        // Another session, a group with a leader, and the group of the root.
        ([41, 10, 40, 40], false),
        ([50, 10, 50, 5], false),
        ([60, 10, 9, 5], false),
    ];
    let all = cases.map(|(ids, _)| ids.map(Pid)).map(|[pid, parent, group, session]| ProcessIds {
        pid,
        parent,
        group,
        session,
    });
    for (standing, (_, expected)) in all.iter().zip(cases) {
        assert_eq!(standing.is_in_leaderless_group(&all), expected, "{standing:?}");
    }
}

#[test]
fn a_whole_job_may_have_lost_its_leaders() {
    let zombies = [30, 32, 33, 40].map(Pid);
    let cases = [
        // Orphans of a login, in groups with and without leaders.
        ([10, 1, 9, 5], true),
        ([11, 1, 11, 5], true),
        ([12, 10, 11, 5], true),
        // A child from before its parent's `setsid`, and a group whose leader has left it.
        ([20, 1, 20, 20], true),
        ([21, 20, 9, 5], false),
        ([22, 10, 12, 5], false),
        // A zombie can lead a group or inherit one, but cannot join one or lead a session.
        ([30, 10, 30, 5], true),
        ([31, 10, 30, 5], true),
        ([32, 10, 9, 5], true),
        ([33, 10, 11, 5], false),
        ([41, 1, 40, 40], false),
    ];
    let all = cases.map(|(ids, _)| ids.map(Pid)).map(|[pid, parent, group, session]| ProcessIds {
        pid,
        parent,
        group,
        session,
    });
    for (ids, (_, expected)) in all.iter().zip(cases) {
        assert_eq!(ids.can_be_rebuilt_with_job(&all, &zombies), expected, "{ids:?}");
    }
}

#[test]
fn orphans_inherit_their_sessions() {
    let ids = |ids: [u32; 4]| {
        let [pid, parent, group, session] = ids.map(Pid);
        ProcessIds { pid, parent, group, session }
    };
    // The root, and its child that leads a session.
    let known = [[9, 1, 9, 9], [10, 9, 10, 10]].map(ids);
    let parent_of = |orphan| {
        let mut all = [&known[..], &[ids(orphan)]].concat();
        tree::adopt_orphans(&mut all).expect("memory");
        let it = all[known.len()];
        it.can_be_rebuilt(&all).then(|| (it.parent.0, it.is_in_group_of_lost_leader(&all)))
    };
    assert_eq!(parent_of([20, 1, 9, 9]), Some((9, false)));
    assert_eq!(parent_of([20, 1, 20, 20]), Some((9, false)));
    assert_eq!(parent_of([20, 1, 10, 10]), Some((10, false)));
    assert_eq!(parent_of([20, 1, 15, 15]), Some((15, true)));
    assert_eq!(parent_of([20, 1, 20, 1]), None);
}

#[test]
fn a_zombie_keeps_the_group_that_it_has_joined() {
    let cases = [
        ([9, 3, 3, 2], false),
        ([10, 9, 10, 2], true),
        // In a sibling's group, and in one whose leader is gone.
        ([11, 9, 10, 2], true),
        ([12, 9, 8, 2], true),
        // It was born before its parent's session.
        ([13, 9, 13, 13], false),
        ([14, 13, 10, 2], false),
    ];
    let ids = |[pid, parent, group, session]: [Pid; 4]| ProcessIds { pid, parent, group, session };
    let all = cases.map(|(it, _)| ids(it.map(Pid)));
    assert_eq!(all.map(|it| it.can_be_put_in_group(&all)), cases.map(|(_, can)| can));

    let mut root = member(9, 0);
    root.subject.group_pid = Pid(3);
    let Body::Live(memory) = &mut root.body else { unreachable!() };
    let zombie = |(pid, joins)| Zombie {
        pid: Pid(pid),
        name: [0; 16],
        leads_group: pid == 10,
        joins: Pid(joins),
        status: 0,
        started_ns: 0,
        usage: ckpt::object::usage::Usage::default(),
    };
    memory.process_state.zombies = [(10, 0), (11, 10), (12, 8)].map(zombie).to_vec();
    let members = vec![root];
    assert_eq!(
        [3, 10, 8].map(|it| tree::is_group_of_zombies(&members, Pid(it))),
        [false, false, true]
    );
    assert_eq!(tree::decode(&image(&members)), Ok(members));
}
