//! Tests of the placement of services.

use alloc::vec;
use holon_simkit::Rng;

use super::*;

fn cpu(cpu: u64) -> Amount {
    Amount { cpu, memory: 0 }
}

/// A node with one CPU, whose services need and use this much of it.
fn node(slot: u32, used: u64) -> Node {
    let size = Amount { cpu: 100, memory: 1000 };
    Node { slot, size, load: cpu(used), reserved: cpu(used), services: 0 }
}

fn service(need: u64) -> Service {
    Service { need: cpu(need), suitable: vec![0, 1, 2], ..Service::default() }
}

fn homes(nodes: &[Node], services: &[Service]) -> Vec<(u32, bool)> {
    let plans = plan(nodes.to_vec(), services);
    plans.iter().filter_map(|it| it.first()).map(|it| (it.slot, it.has_room)).collect()
}

#[test]
fn services_that_move_together_count_each_other() {
    let nodes = [node(0, 0), node(1, 0)];
    assert_eq!(homes(&nodes, &[40, 40, 90].map(service)), [(1, true), (1, true), (0, true)]);
    assert_eq!(homes(&nodes, &[60, 70, 90].map(service)), [(1, false), (1, true), (0, true)]);
    assert_eq!(homes(&nodes, &[0, 0].map(service)), [(0, true), (1, true)]);
    let tied = Service { suitable: vec![0], ..service(50) };
    assert_eq!(homes(&nodes, &[service(90), tied]), [(1, true), (0, true)]);
}

#[test]
fn other_work_repels_a_service_but_leaves_room() {
    let building = Node { load: cpu(100), ..node(0, 0) };
    assert_eq!(homes(&[building, node(1, 40)], &[service(50)]), [(1, true)]);
    assert_eq!(homes(&[building, node(1, 60)], &[service(50)]), [(0, true)]);
    let huge = Service { need: Amount { cpu: 0, memory: u64::MAX }, ..service(0) };
    assert_eq!(homes(&[building], &[huge]), [(0, false)]);
}

#[test]
fn a_restart_stays_until_it_has_failed_there() {
    let order = |stays, failed_on| {
        let nodes = [node(0, 95), node(1, 50), node(2, 0), node(3, 0)];
        let choices = rank(&nodes, &Service { stays, failed_on, ..service(10) }, &[]);
        choices.iter().map(|it| it.slot).collect::<Vec<_>>()
    };
    assert_eq!(order(false, vec![]), [2, 1, 0]);
    assert_eq!(order(true, vec![]), [0, 2, 1]);
    assert_eq!(order(true, vec![0, 2]), [1, 0, 2]);
}

/// A service of this size, with one bond.
fn bound(job: u32, need: u64, other: u32, is_with: bool, at: Option<u32>) -> Service {
    Service { job, bonds: vec![Bond { job: other, is_with, at }], ..service(need) }
}

#[test]
fn a_bond_outweighs_room_and_the_old_home_but_never_keeps_a_service_down() {
    let nodes = [node(0, 0), node(1, 95), node(2, 50)];
    let with = Service { stays: true, ..bound(1, 10, 2, true, Some(1)) };
    let home = |service: Service| homes(&nodes, &[service]).first().expect("a home").0;
    assert_eq!(home(with.clone()), 1);
    assert_eq!(home(Service { failed_on: vec![1], ..with.clone() }), 0);
    assert_eq!(home(Service { suitable: vec![2], ..with }), 2);
    let apart = bound(1, 10, 2, false, Some(0));
    assert_eq!(home(apart.clone()), 2);
    assert_eq!(home(Service { suitable: vec![0], ..apart }), 0);
}

#[test]
fn a_group_goes_where_all_of_it_can_run_and_fits() {
    let pair = |is_with| [bound(1, 40, 2, is_with, None), bound(2, 40, 1, is_with, None)];
    let nodes = [node(0, 0), node(1, 90), node(2, 90)];
    assert_eq!(homes(&nodes, &pair(false)), [(0, true), (1, false)]);
    let [mut a, mut b] = pair(true);
    (a.suitable, b.suitable) = (vec![0, 2], vec![1, 2]);
    assert_eq!(homes(&nodes, &[a, b]), [(2, false), (2, false)]);
    let nodes = [node(0, 30), Node { load: cpu(70), ..node(1, 0) }];
    assert_eq!(homes(&nodes, &pair(true)), [(1, true), (1, true)]);
}

#[test]
fn a_move_breaks_no_bond_and_may_mend_one() {
    let nodes = [node(1, 0), node(2, 10)];
    let relief = |is_with, at| {
        let service = bound(1, 50, 2, is_with, Some(at));
        handover(&node(0, 100), &nodes, &[(service, cpu(50))]).map(|it| it.1)
    };
    assert_eq!([relief(true, 0), relief(false, 1)], [None, Some(2)]);
    let mend = |is_with, at| remedy(&nodes, &bound(1, 5, 2, is_with, Some(at))).map(|it| it.slot);
    assert_eq!([mend(true, 2), mend(false, 0)], [Some(2), Some(1)]);
    assert_eq!([mend(true, 0), mend(false, 1), mend(true, 3)], [None; 3]);
}

#[test]
fn a_handover_has_to_help() {
    let choose = |target, uses: &[u64]| {
        let services: Vec<_> = uses.iter().map(|it| (service(*it), cpu(*it))).collect();
        handover(&node(0, 100), &[node(1, target)], &services)
    };
    assert_eq!(choose(0, &[20, 50, 30]), Some((1, 1)));
    assert_eq!(choose(60, &[20, 50, 30]), Some((0, 1)));
    assert_eq!(choose(70, &[20, 50, 30]), None);
    assert_eq!(choose(0, &[95, 5]), None);
}

#[test]
fn handovers_come_to_rest_under_a_steady_load() {
    let mut total = 0;
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut all: Vec<_> = (0..6).map(|_| (rng.below_u32(2), rng.between(5, 60))).collect();
        for turn in 0..60 {
            let at = |slot| node(slot, all.iter().filter(|it| it.0 == slot).map(|it| it.1).sum());
            let (from, nodes) = (at(turn % 3), [0, 1, 2].map(at));
            let mut own: Vec<_> = all.iter_mut().filter(|it| it.0 == from.slot).collect();
            let services: Vec<_> = own.iter().map(|it| (service(it.1), cpu(it.1))).collect();
            if let Some((index, to)) = handover(&from, &nodes, &services) {
                assert!(turn < 30, "seed {seed}");
                own.get_mut(index).expect("one of them").0 = to;
                total += 1;
            }
        }
    }
    assert!(total > 200, "{total}");
}

#[test]
fn one_sample_decides_only_about_memory() {
    let (mut series, size) = (Series::default(), node(0, 0).size);
    (1..WINDOW).for_each(|_| series.push(cpu(90)));
    assert_eq!((series.need(), series.overloads(size)), (None, false));
    series.push(Amount { cpu: 100, memory: 700 });
    assert!(series.overloads(size));
    series.push(cpu(0));
    assert!(!series.overloads(size));
    assert_eq!(series.need(), Some(Amount { cpu: 90, memory: 700 }));
    assert_eq!(series.present(), cpu(86));
    (0..KEPT).for_each(|_| series.push(cpu(3)));
    assert_eq!(series.need(), Some(cpu(3)));
    assert!(!cpu(3).differs_from(cpu(0)) && cpu(3).differs_from(cpu(90)));
}
