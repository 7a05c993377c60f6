//! `balance-bench [SEEDS]`: compares the load balancer with no moves and with an oracle, on
//! simulated clusters. Each figure is the mean over the seeds, of which there are 3 by default.
//! The largest clusters run one seed.

use std::process::ExitCode;

use holon_sim::balance::workload::{Lifetimes, Report, Workload};
use holon_sim::balance::{Policy, Setup};

fn arrivals(lifetimes: Lifetimes, load: f64, one_hot_node: bool, crashes: u32) -> Workload {
    Workload::Arrivals { lifetimes, load, one_hot_node, seconds: 300.0, crashes }
}

/// Prints one row. `figure` is what the three policies are compared by.
fn compare(name: &str, setup: &Setup, load: Workload, seeds: u64, figure: fn(&Report) -> f64) {
    // A large cluster runs enough tasks in one seed.
    let seeds = if setup.machines.len() > 100 { 1 } else { seeds };
    let [still, balanced, oracle] =
        [Policy::NoMoves, Policy::Balancer, Policy::Oracle].map(|policy| {
            let run = |seed| load.run(Setup { policy, ..setup.clone() }, seed);
            (1..=seeds).map(run).collect::<Vec<_>>()
        });
    let mean = |reports: &[Report], figure: fn(&Report) -> f64| {
        reports.iter().map(figure).sum::<f64>() / seeds as f64
    };
    println!(
        "{name:<36} {:>5} {:>9.2} {:>9.2} {:>7.2} {:>10.2} {:>15.2}",
        setup.machines.len(),
        mean(&still, figure),
        mean(&balanced, figure),
        mean(&oracle, figure),
        mean(&balanced, |it| it.totals.moves.len() as f64 / it.started as f64),
        mean(&balanced, |it| it.message_rate),
    );
}

fn heading(figure: &str) {
    println!("{figure:<36} nodes  no moves  balancer  oracle moves/task messages/node/s");
}

fn main() -> ExitCode {
    let seeds = std::env::args().nth(1).map_or(Ok(3), |text| text.parse());
    let Ok(seeds @ 1..) = seeds else {
        eprintln!("usage: balance-bench [SEEDS], where SEEDS is a positive number");
        return ExitCode::from(2);
    };
    heading("MEAN SLOWDOWN");
    let row = |name, setup, load| compare(name, &setup, load, seeds, |it| it.mean_slowdown);
    let pareto = arrivals(Lifetimes::Pareto(1.0), 0.7, false, 0);
    for nodes in [2, 8, 64] {
        row("Pareto 1", Setup::new(nodes), pareto);
    }
    let crashing = |crashes| arrivals(Lifetimes::Pareto(1.0), 0.7, false, crashes);
    row("Pareto 1, losses and crashes", Setup::new(64).unreliable(), crashing(3));
    row("Pareto 1, emulated", Setup::emulated(64), pareto);
    row("Pareto 0.69", Setup::new(64), arrivals(Lifetimes::Pareto(0.69), 0.7, false, 0));
    row("equal, 1 s", Setup::new(64), arrivals(Lifetimes::Equal(1.0), 0.7, false, 0));
    row("equal, 10 s", Setup::new(64), arrivals(Lifetimes::Equal(10.0), 0.7, false, 0));
    row(
        "equal, 1 s, emulated",
        Setup::emulated(64),
        arrivals(Lifetimes::Equal(1.0), 0.7, false, 0),
    );
    row("one hot node, load 0.3", Setup::new(8), arrivals(Lifetimes::Pareto(0.69), 0.3, true, 0));

    println!();
    heading("SECONDS FOR THE BATCH");
    for (nodes, tasks, parallel, work) in [(2, 4, 4, 10.0), (6, 48, 12, 10.0), (2, 100, 4, 1.0)] {
        let load = Workload::Batch { tasks, parallel, work };
        for (suffix, setup) in [("", Setup::new(nodes)), (", emulated", Setup::emulated(nodes))] {
            let name = format!("{tasks} x {work} s, -P {parallel}{suffix}");
            compare(&name, &setup, load, seeds, |it| it.seconds);
        }
    }

    println!();
    heading("MEAN SLOWDOWN, LARGE CLUSTERS");
    row("Pareto 1, losses and crashes", Setup::new(1000).unreliable(), crashing(50));
    row("Pareto 1", Setup::new(1000), pareto);
    ExitCode::SUCCESS
}
