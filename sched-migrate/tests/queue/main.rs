//! Simulates sweeps under the policy of the queue.

mod world;

use holon_simkit::Rng;
use sched_migrate::policy::queue::{
    next, Change, Claim, Line, Need, Next, Node, Pauser, Pressure, Reason, Resident, Use, View, CPU,
};
use world::{Task, World, MIB};

const RAM: u64 = 720 * MIB;

fn task(seconds: u64, mib: u64) -> Task {
    Task { work_ms: seconds * 1000, sizes: [mib * MIB; 2], ..Task::default() }
}

/// Three nodes with two CPUs each, like those of the testbed.
fn small(swap: u64, tasks: Vec<Task>) -> World {
    World::new(3, 2, RAM, swap, tasks)
}

fn first_start(world: &World, user: u32) -> u64 {
    world.starts.iter().find(|it| it.0 == user).expect("it has started").1
}

#[test]
fn a_sweep_keeps_each_cpu_busy_with_one_job() {
    let world = small(0, vec![task(12, 80); 30]).finished();
    assert_eq!((world.running_max, world.pauses, world.kills), (6, 0, 0));
    assert!(world.now_ms <= 63_000, "{} ms instead of 60 s", world.now_ms);
}

#[test]
fn no_cpu_waits_for_a_short_job_to_arrive() {
    let world = small(0, vec![Task { placing_ms: 2000, ..task(4, 10) }; 180]).finished();
    assert!(
        world.now_ms <= 135_000,
        "{} ms; 120 s is ideal, and idle CPUs give 154 s",
        world.now_ms
    );
    assert_eq!(world.running_max, 8, "each other node has one more job, and the home none");
}

#[test]
fn a_node_takes_no_extra_job_for_which_it_might_have_to_swap() {
    let tasks = (0..60).map(|index| task(4, if index % 5 == 0 { 350 } else { 30 }));
    let tasks = tasks.map(|it| Task { placing_ms: 2000, ..it }).collect();
    assert_eq!(World::new(2, 2, RAM, 1024 * MIB, tasks).finished().running_max, 4);
}

#[test]
fn long_jobs_after_short_ones_crowd_a_node_only_a_little_and_only_once() {
    let tasks = (0..600).map(|index| task(if index < 300 { 2 } else { 300 }, 10));
    let tasks = tasks.map(|it| Task { placing_ms: 2000, ..it }).collect();
    let mut world = World::new(2, 32, 64 << 30, 0, tasks);
    world.run_until(500_000);
    assert_eq!(world.running_max, 64 + 4);
    world.running_max = 0;
    assert_eq!(world.finished().running_max, 64);
}

/// The next start on three nodes with two jobs each, when every job uses CPU time at home.
fn next_beside_work_at_home(cpu: u64, is_settled: bool) -> Next {
    let (user, need) = (0, Need::default());
    let node = |slot| Node { slot, cpus: 2, total: RAM, available: RAM, ..Node::default() };
    let claim = |job| Claim { job, user, node: job / 2, need, is_settled, idle: 0 };
    let line = Line { home: 0, user, count: 3, since_ms: 0, need, unsettled_max: 9, nodes: 0b111 };
    let view = View {
        nodes: (0..3).map(node).collect(),
        uses: (0..6).map(|job| Use { job, user, node: 0, cpu, memory: 0 }).collect(),
        claims: (0..6).map(claim).collect(),
        lines: vec![line],
    };
    next(&view, 0)
}

#[test]
fn the_work_of_a_jobs_home_frees_no_cpu_elsewhere() {
    for (cpu, is_settled) in (0..=CPU).flat_map(|cpu| [(cpu, false), (cpu, true)]) {
        let next = next_beside_work_at_home(cpu, is_settled);
        assert_eq!(next, Next::Wait(vec![(0, Reason::Cpu)]), "{cpu}%, settled: {is_settled}");
    }
}

#[test]
fn a_second_users_only_job_starts_at_its_home() {
    for home in 0..3 {
        let second = Task { user: 1, home, arrives_ms: 10_000, placing_ms: 5000, ..task(60, 10) };
        let mut world = small(0, [vec![task(60, 10); 12], vec![second]].concat());
        world.run_until(10_500);
        assert_eq!(world.cpu_of(1), CPU, "from home {home}");
    }
}

#[test]
fn large_nodes_fill_up_within_seconds_even_if_each_job_has_its_own_script() {
    let tasks = (0..600).map(|program| Task { program, ..task(60, 20) });
    let mut world = World::new(4, 64, 64 << 30, 0, tasks.collect());
    world.run_until(8000);
    assert_eq!(world.cpu_of(0), 256 * CPU);
}

#[test]
fn jobs_that_are_large_from_their_start_are_never_paused() {
    let world = World::new(2, 16, 2048 * MIB, 0, vec![task(30, 700); 12]).finished();
    assert_eq!((world.running_max, world.pauses, world.kills), (4, 0, 0));
}

#[test]
fn jobs_that_grow_late_are_paused_and_not_killed() {
    let late = Task { sizes: [10 * MIB, 350 * MIB], ..task(12, 0) };
    let world = small(512 * MIB, vec![late; 8]).finished();
    assert!(world.kills == 0 && world.pauses > 0, "{} kills", world.kills);
    assert!(world.now_ms <= 40_000, "{} ms, though one at a time takes 36 s", world.now_ms);
}

#[test]
fn a_job_that_is_too_large_for_every_node_runs_alone() {
    let world = small(1024 * MIB, vec![task(20, 900); 7]).finished();
    assert_eq!((world.running_max, world.kills), (3, 0));
}

#[test]
fn a_few_large_jobs_do_not_slow_the_small_ones_down() {
    let tasks = (0..20).map(|index| task(10, if index % 5 == 0 { 350 } else { 30 }));
    let world = World::new(2, 2, RAM, 512 * MIB, tasks.collect()).finished();
    assert!(world.kills == 0 && world.now_ms <= 60_000, "{} ms instead of 50 s", world.now_ms);
}

#[test]
fn jobs_that_return_home_attract_no_further_starts() {
    let world = small(0, vec![Task { stays_home: true, ..task(5, 10) }; 40]).finished();
    assert_eq!(world.running_max, 6);
}

#[test]
fn a_second_user_gets_half_at_once_from_any_home() {
    for home in [0, 1] {
        let second = Task { user: 1, home, arrives_ms: 10_000, ..task(60, 10) };
        let mut world = small(0, [vec![task(60, 10); 50], vec![second; 50]].concat());
        for time_ms in [13_000, 200_000] {
            world.run_until(time_ms);
            let shares = [0, 1].map(|user| world.cpu_of(user));
            assert_eq!(shares, [3 * CPU; 2], "at {time_ms} ms from home {home}");
        }
        assert_eq!(first_start(&world, 1), 10_000);
        assert!(world.running_max <= 9);
    }
}

#[test]
fn small_jobs_do_not_keep_a_large_one_out() {
    let short = (0..200).map(|index| task(5 + index % 3, 150));
    let large = Task { user: 1, home: 1, arrives_ms: 20_000, ..task(10, 420) };
    let world = small(512 * MIB, short.chain([large; 4]).collect()).finished();
    let last = world.starts.iter().rfind(|it| it.0 == 1).expect("it has started");
    assert!(world.kills == 0 && last.1 < 60_000, "its last job has started at {} ms", last.1);
}

#[test]
fn any_mix_finishes_without_a_kill_if_swap_space_equals_ram() {
    let mut pauses = 0;
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let (nodes, cpus) = (1 + rng.below_u32(4), 1 + rng.below_u32(4));
        let tasks = Vec::from_iter((0..40).map(|_| {
            let size = rng.pick(&[5, 30, 80, 200, 350]) * MIB;
            Task {
                user: rng.below_u32(3),
                home: rng.below_u32(nodes),
                program: rng.below(3),
                arrives_ms: rng.below(20_000),
                work_ms: rng.between(200, 20_000),
                sizes: [if rng.coin() { size } else { 5 * MIB }, size],
                stays_home: rng.one_in(10),
                placing_ms: 0,
            }
        }));
        let world = World::new(nodes, cpus, RAM, RAM, tasks).finished();
        assert_eq!((world.starts.len(), world.kills), (40, 0), "seed {seed}");
        pauses += world.pauses;
    }
    assert!(pauses > 0);
}

#[test]
fn a_paused_job_resumes_when_the_others_may_be_waiting_for_it() {
    let job = |job, mib, is_paused| Resident {
        job,
        cpu: 0,
        memory: mib * MIB,
        swapped: 0,
        is_paused,
        may_pause: true,
    };
    let (mut pauser, jobs) = (Pauser::default(), [job(1, 400, false), job(2, 100, true)]);
    let full = Pressure { total: RAM, available: 20 * MIB, is_stalled: false };
    let changes = [0, 29_000, 30_000].map(|now_ms| pauser.step(now_ms, full, &jobs));
    assert_eq!(changes, [vec![], vec![], vec![Change::Resume(2)]]);
}
