//! When a process returns home, and when one that needs its home does not leave.

use super::*;

#[test]
fn guests_return_when_their_home_has_room() {
    for sleeps in [false, true] {
        with_both_costs(2, |cluster| {
            let guest = displace(cluster, ENDLESS, 60.0);
            cluster.run_for(50.0);
            cluster.exec(guest, Program { sleeps, ..ENDLESS });
            cluster.run_for(9.0);
            assert_eq!(cluster.node_of(guest), Some(1));
            cluster.run_for(25.0);
            assert_eq!(causes(cluster), [Cause::Cpu, Cause::Home]);
        });
    }
}

#[test]
fn a_guest_from_a_busy_queue_leaves_free_cpus_to_it_but_returns_for_its_files() {
    with_both_costs(2, |cluster| {
        let (guest, queued) =
            (displace(cluster, ENDLESS, 60.0), Program { queued: true, ..ENDLESS });
        cluster.run_for(50.0);
        cluster.exec(guest, queued);
        cluster.run_for(100.0);
        assert_eq!(causes(cluster), [Cause::Cpu]);
        cluster.exec(guest, Program { io_calls: 2e4, home_requests: 2e4, ..queued });
        cluster.run_for(30.0);
        assert_eq!(causes(cluster), [Cause::Cpu, Cause::Files]);
    });
}

#[test]
fn a_process_that_writes_all_the_time_stays_at_home() {
    with_both_costs(2, |cluster| {
        let writers = start(cluster, 0, 4, Program { io_calls: 9000.0, ..ENDLESS });
        cluster.run_for(30.0);
        assert_eq!(cluster.totals.messages, 0);
        assert_stays(cluster, writers[0], Stay::FileBound);
    });
}

#[test]
fn a_guest_that_turns_out_file_bound_returns_and_stays() {
    with_both_costs(2, |cluster| {
        let program = Program { io_calls: 100.0, home_requests: 3000.0, ..ENDLESS };
        let id = displace(cluster, program, f64::INFINITY);
        cluster.run_for(600.0);
        assert_eq!((cluster.node_of(id), cluster.totals.moves.len()), (Some(0), 2));
        assert!(cluster.totals.moves[1].at < 15.0, "{:?}", cluster.totals.moves);
        assert_stays(cluster, id, Stay::FileBound);
    });
}

/// A worker of `pytest -n`, whose tests compute and use files in turn. The home sees few of its
/// calls, because most of them open, create or remove a file.
const TESTER: Program =
    Program { io_calls: 100.0, home_requests: 4000.0, cycle: 2.0, ..Program::computing(60.0) };

#[test]
fn test_workers_make_at_most_one_round_trip_each() {
    let run = Workload::Epochs { epochs: 1, workers: 6, program: TESTER };
    for setup in [Setup::new(3), Setup::emulated(3)] {
        for seed in 0..8 {
            let report = run.run(setup.clone(), seed);
            let mut left = Vec::from_iter(report.totals.moves.iter().filter(|it| it.from == 0));
            let count = left.len();
            left.sort_by_key(|it| it.order.unit);
            left.dedup_by_key(|it| it.order.unit);
            assert!(count > 0 && count == left.len(), "seed {seed}: {count} departures");
            assert!(report.seconds < 1.05 * 360.0, "seed {seed}: {} s", report.seconds);
        }
    }
}

#[test]
fn later_workers_do_not_repeat_a_move_that_files_have_undone() {
    let program = Program { work: 10.0, ..TESTER };
    for seed in 0..4 {
        let run = Workload::Epochs { epochs: 10, workers: 3, program };
        let moves = run.run(Setup::new(3), seed).totals.moves;
        let departures = moves.iter().filter(|it| it.from == 0).count();
        assert!((1..=3).contains(&departures), "seed {seed}: {departures}");
    }
}

#[test]
fn the_next_run_of_a_command_does_not_repeat_a_move_that_files_have_undone() {
    with_both_costs(2, |cluster| {
        let mut departures = |purpose, program| {
            let (before, runner) = (cluster.totals.moves.len(), cluster.start(0, Program::shell()));
            for _ in 0..2 {
                cluster.fork(runner, Program { purpose: Some(purpose), work: 20.0, ..program });
            }
            cluster.run_for(70.0);
            cluster.totals.moves[before..].iter().filter(|it| it.from == 0).count()
        };
        assert!(departures(1, TESTER) > 0);
        assert_eq!(departures(1, TESTER), 0);
        assert!(departures(2, TESTER) > 0, "another command");
        assert_eq!(departures(1, ENDLESS), 1, "the tests have changed, and only compute");
        assert!(departures(3, Program { io_calls: 0.0, ..TESTER }) > 0);
        assert_eq!(departures(3, ENDLESS), 1, "no call would show the difference");
    });
}

#[test]
fn a_sibling_that_only_computes_leaves_after_a_file_bound_one() {
    with_seeds(Setup::new(2), |cluster| {
        let xargs = cluster.start(0, Program::shell());
        cluster.fork(xargs, Program { pinned: true, ..ENDLESS });
        cluster.fork(xargs, Program { work: f64::INFINITY, ..TESTER });
        cluster.run_for(30.0);
        assert_eq!(causes(cluster), [Cause::Cpu, Cause::Files]);
        let next = cluster.fork(xargs, ENDLESS);
        cluster.run_for(5.0);
        assert_eq!(cluster.node_of(next), Some(1));
    });
}

#[test]
fn of_two_processes_with_a_socket_the_one_that_computes_leaves() {
    with_both_costs(2, |cluster| {
        let server = cluster.start(0, Program { io_calls: 2e4, home_requests: 2e4, ..ENDLESS });
        let logger = cluster.start(0, Program { io_calls: 15.0, home_requests: 15.0, ..ENDLESS });
        cluster.run_for(300.0);
        assert_eq!([server, logger].map(|id| cluster.node_of(id)), [Some(0), Some(1)]);
        assert_eq!(causes(cluster), [Cause::Cpu]);
    });
}

#[test]
fn a_guest_returns_when_its_socket_gets_busy_and_leaves_when_that_is_over() {
    with_both_costs(2, |cluster| {
        let id = displace(cluster, ENDLESS, f64::INFINITY);
        cluster.run_for(120.0);
        cluster.exec(id, Program { io_calls: 2e4, home_requests: 2e4, ..ENDLESS });
        cluster.run_for(60.0);
        assert_eq!((cluster.node_of(id), cluster.totals.moves.len()), (Some(0), 2));
        cluster.exec(id, ENDLESS);
        cluster.run_for(60.0);
        assert_eq!((cluster.node_of(id), cluster.totals.moves.len()), (Some(1), 3));
    });
}

#[test]
fn loading_a_large_program_does_not_send_it_home() {
    with_both_costs(2, |cluster| {
        // An old process has the budget for another move.
        cluster.start(0, Program { loading_requests: 900.0, ..ENDLESS });
        cluster.run_for(100.0);
        cluster.start(0, Program { pinned: true, ..ENDLESS });
        cluster.run_for(60.0);
        assert_eq!(causes(cluster), [Cause::Cpu]);
    });
}

#[test]
fn the_last_task_of_a_batch_finishes_where_it_is() {
    with_both_costs(2, |cluster| {
        displace(cluster, Program::computing(61.0), 60.0);
        cluster.run_for(80.0);
        assert_eq!((cluster.totals.finished, causes(cluster)), (2, vec![Cause::Cpu]));
    });
}

#[test]
fn a_batch_with_one_task_for_each_cpu_uses_both_nodes() {
    let batch = Workload::Batch { tasks: 6, parallel: 2, work: 10.0 };
    for seed in 0..4 {
        let report = batch.run(Setup::new(2), seed);
        assert!(report.seconds < 0.6 * 60.0, "seed {seed}: {report:?}");
    }
}

#[test]
fn forced_returns_cost_about_a_tenth_of_the_cpu_time() {
    with_seeds(Setup::new(2), |cluster| {
        displace(cluster, Program { needs_home_after: 3.0, ..ENDLESS }, f64::INFINITY);
        cluster.run_for(300.0);
        // It gets about 180 s of CPU time, and going there and back takes 0.6 s.
        let returns = cluster.totals.forced_returns;
        assert!((10..=28).contains(&returns), "{returns}");
    });
}

/// A worker that needs its home for each batch.
const LOADER: Program = Program { needs_home_after: 0.1, ..Program::computing(4.0) };

#[test]
fn the_workers_of_later_epochs_do_not_repeat_an_undone_move() {
    let training = Workload::Epochs { epochs: 25, workers: 3, program: LOADER };
    for setup in [Setup::new(3), Setup::emulated(3)] {
        for seed in 0..4 {
            let report = training.run(setup.clone(), seed);
            let returns = report.totals.forced_returns;
            assert!((1..=8).contains(&returns), "seed {seed}: {returns}");
            assert!(report.seconds < 1.02 * 300.0, "seed {seed}: {} s", report.seconds);
        }
    }
}

#[test]
fn workers_that_send_files_do_not_leave_at_all() {
    let program = Program { sends_files: true, bytes: 150 * MIB, ..LOADER };
    for setup in [Setup::new(3), Setup::emulated(3)] {
        let report = Workload::Epochs { epochs: 10, workers: 3, program }.run(setup, 0);
        assert_eq!(report.totals.moves, []);
    }
}

#[test]
fn a_worker_leaves_when_it_has_stopped_sending_files() {
    with_seeds(Setup::new(2), |cluster| {
        let sender = Program { sends_files: true, work: f64::INFINITY, bytes: 150 * MIB, ..LOADER };
        let worker = displace(cluster, sender, f64::INFINITY);
        cluster.run_for(60.0);
        assert_stays(cluster, worker, Stay::NeedsHome);
        cluster.exec(worker, ENDLESS);
        cluster.run_for(60.0);
        assert_eq!(cluster.node_of(worker), Some(1));
    });
}

#[test]
fn workers_that_need_their_home_only_at_their_end_keep_spreading() {
    let program = Program { needs_home_after: 8.0, ..Program::computing(10.0) };
    for seed in 0..4 {
        let report = Workload::Epochs { epochs: 10, workers: 3, program }.run(Setup::new(3), seed);
        assert!(report.totals.forced_returns >= 20, "seed {seed}: {report:?}");
        assert!(report.seconds < 0.55 * 300.0, "seed {seed}: {} s", report.seconds);
    }
}

#[test]
fn undone_moves_hold_back_only_the_same_command_and_not_for_ever() {
    with_seeds(Setup::new(4), |cluster| {
        let shell = cluster.start(0, Program::shell());
        let loaders =
            [(); 2].map(|()| cluster.fork(shell, Program { work: f64::INFINITY, ..LOADER }));
        cluster.run_for(100.0);
        let [later, other] = [0, 1].map(|name| cluster.fork(shell, Program { name, ..ENDLESS }));
        cluster.run_for(10.0);
        assert_stays(cluster, later, Stay::NeedsHome);
        assert_ne!(cluster.node_of(other), Some(0));
        loaders.into_iter().for_each(|it| cluster.exec(it, ENDLESS));
        cluster.run_for(900.0);
        assert_eq!(cluster.spread(), [1, 1, 1, 1]);
    });
}

#[test]
fn one_task_that_needs_its_home_does_not_hold_back_a_batch() {
    with_seeds(Setup::new(5), |cluster| {
        let xargs = cluster.start(0, Program::shell());
        cluster.fork(xargs, Program { pinned: true, ..ENDLESS });
        (0..3).for_each(|_| _ = cluster.fork(xargs, ENDLESS));
        cluster.run_for(10.0);
        cluster.fork(xargs, LOADER);
        while cluster.totals.forced_returns == 0 {
            cluster.step();
        }
        let next = cluster.fork(xargs, ENDLESS);
        cluster.run_for(3.0);
        assert_ne!(cluster.node_of(next), Some(0));
    });
}
