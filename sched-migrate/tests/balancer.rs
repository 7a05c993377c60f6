//! The balancer's handling of single inputs. Its behaviour in a cluster is tested in
//! `tools/dev/sim`.

use holon_simkit::Rng;
use netproto::time::{Duration, Instant};
use sched_migrate::policy::balancer::*;

const GIB: u64 = 1 << 30;

/// A node with one CPU, whose processes all compute.
struct Node {
    balancer: Balancer,
    now: Instant,
    sample: NodeSample,
    processes: Vec<ProcessSample>,
}

fn id(pid: u32) -> ProcessId {
    ProcessId { job: 1, pid }
}

impl Node {
    fn new(node: NodeId, processes: u32) -> Self {
        let mut balancer = Balancer::new(Config::new(node, 1));
        balancer.set_peers(&[0, 1]);
        let sample = NodeSample {
            cpus: 1,
            busy: Duration::ZERO,
            runnable: u64::from(processes) * ONE,
            available: GIB,
            speed: ONE,
            takes_guests: true,
            compatibility: 1,
        };
        let process = |pid| ProcessSample {
            id: id(pid),
            parent: 0,
            command: 0,
            purpose: None,
            home: node,
            user: 0,
            pinned: false,
            barred: 0,
            is_queued: false,
            has_remote_descendants: false,
            threads: 1,
            cpus_max: u32::MAX,
            run_time: Duration::from_ms(5000),
            run_delay: Duration::ZERO,
            io_calls: 0,
            sent_files: 0,
            home_wait: Duration::ZERO,
            swap_wait: Duration::ZERO,
            resident: 1 << 20,
            swapped: 0,
            holder: None,
        };
        let processes = (1..=processes).map(process).collect();
        Self { balancer, now: Instant::ZERO, sample, processes }
    }

    /// Lets 250 ms pass, in which the CPU is busy for `busy_ms`, and takes a sample.
    fn run(&mut self, busy_ms: u64) {
        let (interval, busy) = (Duration::from_ms(250), Duration::from_ms(busy_ms));
        let share = busy.over(self.processes.len() as u64);
        for process in &mut self.processes {
            process.run_time = process.run_time.plus(share);
            process.run_delay = process.run_delay.plus(interval.minus(share));
        }
        self.sample.busy = self.sample.busy.plus(busy);
        self.now = self.now.after(interval);
        self.balancer.sample(self.now, &self.sample, &self.processes);
    }

    fn request(&mut self) -> (u64, Request) {
        match self.balancer.next_action() {
            Some(Action::Send { id, request, .. }) => (id, request),
            other => panic!("expected a request, got {other:?}"),
        }
    }

    fn verdict(&self, pid: u32) -> Verdict {
        self.balancer.decisions()[&id(pid)].verdict
    }
}

/// An overloaded node that has asked an idle one for a reservation, with the request and its ID.
fn reserving() -> (Node, Node, u64, Claim) {
    let (mut source, mut target) = (Node::new(0, 2), Node::new(1, 0));
    source.run(250);
    source.run(250);
    target.run(0);
    let (probe, request) = source.request();
    let reply = target.balancer.request(target.now, 0, &request);
    source.balancer.reply(source.now, probe, Some(reply));
    let (id, Request::Reserve(claim)) = source.request() else { panic!("expected a reservation") };
    (source, target, id, claim)
}

#[test]
fn confined_processes_queue_on_a_node_with_idle_cpus() {
    let outcome = |cpus_max| {
        let mut node = Node::new(0, 5);
        node.sample.cpus = 8;
        node.processes.iter_mut().for_each(|it| it.cpus_max = cpus_max);
        (0..4).for_each(|_| node.run(250));
        let demand = node.balancer.request(node.now, 1, &Request::Probe).capacity.demand;
        (demand, node.balancer.decisions()[&id(1)].figures.slowdown_here)
    };
    assert_eq!(outcome(1), (5 * ONE, 5 * ONE - ONE / 4));
    assert_eq!(outcome(8), (ONE, ONE), "the delay comes from a quota");
}

#[test]
fn a_new_command_is_sampled_for_a_second_however_many_start() {
    let mut node = Node::new(0, 0);
    (0..8).for_each(|_| node.run(0));
    assert_eq!(node.balancer.next_sample(), None);
    node.balancer.started(node.now);
    node.balancer.started(node.now.after(Duration::from_ms(1)));
    for _ in 0..5 {
        assert_eq!(node.balancer.next_sample(), Some(node.now.after(Duration::from_ms(250))));
        node.run(0);
    }
    assert_eq!(node.balancer.next_sample(), None);
    let later = node.now.after(Duration::from_ms(5000));
    node.balancer.started(later);
    assert_eq!(node.balancer.next_sample(), Some(later.after(Duration::from_ms(100))));
}

#[test]
fn a_queue_of_old_processes_is_not_steady_at_once() {
    let mut node = Node::new(0, 4);
    node.processes.iter_mut().for_each(|it| it.pinned = true);
    node.sample.runnable = 0;
    (0..8).for_each(|_| node.run(0));
    node.sample.runnable = 4 * ONE;
    for _ in 0..4 {
        node.run(250);
        assert_eq!(node.balancer.next_sample(), Some(node.now.after(Duration::from_ms(250))));
    }
    node.run(250);
    assert!(node.balancer.is_steady());
    let later = node.now.after(Duration::from_ms(500));
    assert!(!node.balancer.needs_sample_for(later, &Request::Probe));
    assert!(node.balancer.needs_sample_for(later, &Request::Offer(Capacity::default())));
    assert!(node.balancer.needs_sample(later));
}

#[test]
fn the_exit_of_a_placed_program_causes_neither_a_sample_nor_an_offer() {
    let mut node = Node::new(1, 1);
    node.processes[0].home = 0;
    node.run(250);
    let due = node.balancer.next_sample();
    node.balancer.exited(node.now, id(1));
    assert_eq!(node.balancer.next_sample(), due);
    (node.processes, node.sample.runnable) = (Vec::new(), 0);
    node.run(0);
    assert_eq!(node.balancer.next_action(), None);
}

#[test]
fn a_reservation_counts_until_it_is_released_or_expires() {
    let (_, mut target, _, claim) = reserving();
    let other = Claim { unit: id(9), ..claim };
    let ask = |target: &mut Node, request| target.balancer.request(target.now, 0, &request);
    assert!(ask(&mut target, Request::Reserve(claim)).granted);
    assert!(ask(&mut target, Request::Reserve(claim)).granted, "a repeated request");
    assert!(!ask(&mut target, Request::Reserve(other)).granted);
    assert_eq!(ask(&mut target, Request::Release(claim.unit)).capacity.demand, 0);
    assert_eq!(ask(&mut target, Request::Reserve(other)).capacity.demand, ONE);
    (0..24).for_each(|_| target.run(0));
    assert_eq!(target.balancer.status().capacity.demand, 0);
    assert_eq!(target.balancer.next_sample(), None);
}

/// Lets 250 ms pass in which each process waits for 60 MiB of swapped pages half of the time.
fn thrash(node: &mut Node) {
    for process in &mut node.processes {
        process.swapped = 60 << 20;
        process.swap_wait = process.swap_wait.plus(Duration::from_ms(125));
    }
    node.run(125);
}

#[test]
fn the_second_thrashing_unit_stays_until_the_memory_of_the_first_has_left() {
    let (mut source, mut target) = (Node::new(0, 2), Node::new(1, 0));
    // The pages of either would fit, but not those of both.
    source.sample.available = 100 << 20;
    target.run(0);
    (0..2).for_each(|_| thrash(&mut source));
    for _ in 0..2 {
        let (id, request) = source.request();
        let reply = target.balancer.request(target.now, 0, &request);
        source.balancer.reply(source.now, id, Some(reply));
    }
    let Some(Action::Move(order)) = source.balancer.next_action() else { panic!("no move") };
    assert_eq!(order.cause, Cause::Memory);
    let done = Outcome::Done { duration: Duration::from_ms(100), bytes: order.figures.bytes };
    source.balancer.moved(source.now, order.unit, done);
    source.processes.retain(|it| it.id != order.unit);
    source.sample.available = 0;
    let mut asks_within = |samples| {
        for _ in 0..samples {
            source.balancer.check_transfer(source.now, || true);
            thrash(&mut source);
        }
        source.balancer.next_action().is_some()
    };
    assert!(!asks_within(60));
    assert!(asks_within(20), "a transfer that never ends must not stop balancing");
}

#[test]
fn a_node_with_another_kernel_accepts_only_its_own_jobs() {
    for home in [0, 1] {
        let (_, mut target, _, claim) = reserving();
        let request = Request::Reserve(Claim { home, compatibility: 2, ..claim });
        assert_eq!(target.balancer.request(target.now, 0, &request).granted, home == 1);
    }
}

#[test]
fn a_unit_that_may_no_longer_move_gives_up_its_reservation() {
    let changes: [fn(&mut Node); 3] = [
        |node| node.processes.clear(),
        |node| node.processes.iter_mut().for_each(|process| process.pinned = true),
        |node| node.balancer.set_paused(node.now, true),
    ];
    for change in changes {
        let (mut source, mut target, id, claim) = reserving();
        let reply = target.balancer.request(target.now, 0, &Request::Reserve(claim));
        change(&mut source);
        source.run(250);
        source.balancer.reply(source.now, id, Some(reply));
        assert_eq!(source.request().1, Request::Release(claim.unit));
        assert_eq!(source.balancer.next_action(), None);
    }
}

#[test]
fn a_reply_starts_one_move_and_its_duration_is_learned() {
    let (mut source, mut target, id, claim) = reserving();
    let reply = target.balancer.request(target.now, 0, &Request::Reserve(claim));
    source.balancer.reply(source.now, id, Some(reply));
    source.balancer.reply(source.now, id, Some(reply));
    let Some(Action::Move(order)) = source.balancer.next_action() else { panic!("no move") };
    assert_eq!((order.unit, order.to, order.cause), (claim.unit, 1, Cause::Cpu));
    assert_eq!((order.figures.slowdown_here, order.figures.slowdown_there), (1750, ONE));
    assert_eq!(source.balancer.next_action(), None);
    let done = Outcome::Done { duration: Duration::from_ms(1000), bytes: 0 };
    source.balancer.moved(source.now, order.unit, done);
    assert_eq!(source.balancer.status().move_cost_ms, 600);
}

#[test]
fn delay_on_a_node_with_idle_time_is_no_reason_to_move() {
    let mut node = Node::new(0, 4);
    (0..20).for_each(|_| node.run(125));
    assert_eq!(node.balancer.next_action(), None);
    assert_eq!(node.verdict(1), Verdict::Stays(Stay::NoGain));
}

#[test]
fn a_jump_of_the_counters_is_not_taken_for_work() {
    let mut node = Node::new(0, 1);
    node.run(250);
    node.run(250);
    node.processes[0].run_time = Duration::from_ms(900_000);
    node.run(250);
    let figures = node.balancer.decisions()[&id(1)].figures;
    assert_eq!((figures.age_ms, figures.weight), (5500, ONE));
}

#[test]
fn a_pin_holds_ancestors_and_descendants_but_not_siblings() {
    let mut node = Node::new(0, 4);
    for (process, parent) in node.processes.iter_mut().zip([0, 1, 2, 1]) {
        process.parent = parent;
    }
    node.processes[1].pinned = true;
    node.run(250);
    node.run(250);
    let is_pinned = [1, 2, 3, 4].map(|pid| node.verdict(pid) == Verdict::Stays(Stay::Pinned));
    assert_eq!(is_pinned, [true, true, true, false]);
}

#[test]
fn extreme_numbers_in_messages_cause_no_overflow() {
    let mut rng = Rng::new(1);
    let mut granted = 0;
    for _ in 0..2000 {
        let (mut source, mut target, id, claim) = reserving();
        let mut vary = |usual: u64| rng.pick(&[usual, usual, usual, 0, u64::MAX]);
        let history =
            History { age_ms: vary(5000), spent_ms: vary(0), file_wait: vary(0), io_rate: vary(0) };
        let claim = Claim {
            weight: vary(claim.weight),
            slowdown: vary(claim.slowdown),
            relief: vary(claim.relief),
            surplus: ((vary(0) >> 1) ^ vary(0)).cast_signed(),
            margin: vary(claim.margin),
            file_wait: vary(0),
            bytes: vary(claim.bytes),
            holder: Some((1, vary(0))),
            cost_ms: vary(claim.cost_ms),
            speed: vary(ONE),
            history,
            ..claim
        };
        let reply = target.balancer.request(target.now, 0, &Request::Reserve(claim));
        granted += u32::from(reply.granted);
        target.processes.push(source.processes[claim.unit.pid as usize - 1]);
        let (cpus, demand, speed) = (vary(1) as u32, vary(0), vary(ONE));
        let (available, users) = (vary(GIB), [0, 1, 1, 2, 3, 4, 5, 6].map(|it| (it, vary(0))));
        let capacity = Capacity { cpus, demand, users, speed, available, ..reply.capacity };
        source.balancer.reply(source.now, id, Some(Reply { capacity, ..reply }));
        for _ in 0..3 {
            source.run(250);
            target.run(250);
        }
    }
    assert!((1..2000).contains(&granted), "{granted}");
}

#[test]
fn swapped_pages_need_not_be_on_the_target() {
    for holder in [1, 2] {
        let (mut source, mut target) = (Node::new(0, 2), Node::new(1, 0));
        source.sample.available = 16 << 20;
        for process in &mut source.processes {
            (process.swapped, process.holder) = (32 << 20, Some((holder, 32 << 20)));
        }
        source.run(250);
        source.run(250);
        target.run(0);
        let (probe, request) = source.request();
        let reply = target.balancer.request(target.now, 0, &request);
        source.balancer.reply(source.now, probe, Some(reply));
        assert_eq!(source.balancer.status().leaving, 1);
    }
}

#[test]
fn the_idle_threads_of_a_guest_do_not_wait_for_its_home() {
    let mut node = Node::new(1, 1);
    (node.processes[0].home, node.processes[0].threads) = (0, 12);
    for _ in 0..40 {
        node.processes[0].home_wait = node.processes[0].home_wait.plus(Duration::from_ms(50));
        node.run(200);
    }
    assert_eq!(node.balancer.decisions()[&id(1)].figures.file_wait, ONE / 4);
}

#[test]
fn a_young_process_is_tried_again_sooner_after_a_refusal() {
    let (mut source, mut target, id, claim) = reserving();
    let reply = target.balancer.request(target.now, 0, &Request::Reserve(claim));
    source.balancer.reply(source.now, id, Some(reply));
    let refused = Outcome::Refused { reason: None, try_parent: false };
    source.balancer.moved(source.now, claim.unit, refused);
    let samples = (1..100).find(|_| {
        source.run(250);
        source.verdict(claim.unit.pid) != Verdict::Stays(Stay::Refused(None))
    });
    assert_eq!(samples, Some(claim.history.age_ms.div_ceil(250)));
}

#[test]
fn a_process_that_has_just_returned_is_judged_by_its_waits_elsewhere() {
    let ((.., claim), mut home) = (reserving(), Node::new(0, 2));
    let history = History { age_ms: 60_000, spent_ms: 0, file_wait: 3 * ONE, io_rate: 9000 };
    let claim = Claim { unit: id(2), cause: Cause::Files, history, ..claim };
    let returning = home.processes.remove(1);
    home.run(250);
    assert!(home.balancer.request(home.now, 1, &Request::Reserve(claim)).granted);
    home.processes.push(returning);
    (0..4).for_each(|_| home.run(250));
    assert_eq!(home.verdict(2), Verdict::Stays(Stay::FileBound));
    (0..12).for_each(|_| home.run(250));
    assert_ne!(home.verdict(2), Verdict::Stays(Stay::FileBound), "its calls have ended for good");
}

#[test]
fn the_tasks_of_a_launcher_that_was_forced_home_are_not_charged_for_that() {
    let mut home = Node::new(0, 4);
    home.processes.iter_mut().skip(1).for_each(|task| task.parent = 1);
    home.balancer.forced_home(home.now, id(1));
    (0..4).for_each(|_| home.run(250));
    let spent_ms = |pid| home.balancer.decisions()[&id(pid)].figures.spent_ms;
    assert_eq!([1, 2, 3, 4].map(spent_ms), [400, 0, 0, 0]);
}

#[test]
fn a_guest_tree_of_many_light_processes_goes_home_to_be_split() {
    let mut node = Node::new(1, 8);
    for (process, parent) in node.processes.iter_mut().zip([0, 1, 1, 1, 1, 1, 1, 1]) {
        (process.home, process.parent) = (0, parent);
    }
    node.processes.iter_mut().for_each(|it| it.run_delay = Duration::from_ms(5000));
    for _ in 0..2 {
        // Each is runnable for only 100 of the 250 ms.
        let asleep = Duration::from_ms(150);
        node.processes.iter_mut().for_each(|it| it.run_delay = it.run_delay.minus(asleep));
        node.run(250);
    }
    let mut home = Node::new(0, 0);
    home.run(0);
    while let Some(Action::Send { id, request, .. }) = node.balancer.next_action() {
        let reply = home.balancer.request(home.now, 1, &request);
        node.balancer.reply(node.now, id, Some(reply));
    }
    assert_eq!(node.verdict(1), Verdict::Moves(Cause::Split));
}

#[test]
fn a_node_whose_cpu_keeps_refusing_a_process_is_given_up() {
    let (mut source, mut target, mut attempts) = (Node::new(0, 2), Node::new(1, 0), 0);
    for _ in 0..2400 {
        source.run(250);
        target.run(0);
        while let Some(action) = source.balancer.next_action() {
            match action {
                Action::Send { id, request, .. } => {
                    let reply = target.balancer.request(target.now, 0, &request);
                    source.balancer.reply(source.now, id, Some(reply));
                }
                Action::Move(order) => {
                    attempts += 1;
                    source.balancer.moved(source.now, order.unit, Outcome::OtherCpu);
                }
            }
        }
    }
    assert_eq!(attempts, 2 * 3);
    assert_eq!([1, 2].map(|pid| source.verdict(pid)), [Verdict::Stays(Stay::OtherCpu); 2]);
}
