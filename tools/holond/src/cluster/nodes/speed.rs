//! Measures the speed of this node's CPU, and compares it with those of the other nodes.

use super::load;
use super::machines::Machines;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::host::cpu;
use sched_migrate::policy::speed::{self, Meter, Noise, EQUAL};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause before each of the first measurements, at timescale 1, and between the later ones.
const FIRST_PAUSE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(120);
/// The length of a measurement. An idle CPU needs a good part of it to reach its full frequency.
const MEASURING_TIME: Duration = Duration::from_millis(200);
/// The length if no CPU is idle. They have their frequency then, and the time is a job's.
const BUSY_MEASURING_TIME: Duration = Duration::from_millis(20);
/// The steps of a burst, which must be much shorter than a time slice: about 0.1 ms on hardware.
const STEPS: u32 = 50_000;
/// The fewest bursts of a measurement, for a thread that hardly gets a CPU.
const BURSTS_MIN: u32 = 32;
/// A figure is published again when it has changed by more than itself divided by this.
const CHANGE_DIVISOR: u32 = 8;

/// The steps per millisecond of the fastest burst. The others were interrupted, or shared a core.
fn measure(time: Duration) -> u32 {
    let (start, mut best, mut bursts) = (Instant::now(), Duration::MAX, 0);
    while bursts < BURSTS_MIN || start.elapsed() < time {
        let before = Instant::now();
        cpu::compute(STEPS);
        (best, bursts) = (best.min(before.elapsed()), bursts + 1);
    }
    // A clock that is too coarse for a burst leaves the speed unknown.
    let rate = (u128::from(STEPS) * 1_000_000).checked_div(best.as_nanos());
    rate.and_then(|it| it.try_into().ok()).unwrap_or(0)
}

/// Starts the thread that measures.
pub(crate) fn start(cluster: &Arc<Cluster>) -> std::io::Result<()> {
    let cluster = cluster.clone();
    std::thread::Builder::new().name("speed".into()).spawn(move || run(&cluster)).map(drop)
}

fn run(cluster: &Arc<Cluster>) {
    let mut meter = Meter::default();
    loop {
        let is_first = meter.figure() == 0;
        std::thread::sleep(if is_first { cluster.node.time(FIRST_PAUSE) } else { PAUSE });
        let before = load::measure();
        let time = if before.running < before.cpus { MEASURING_TIME } else { BUSY_MEASURING_TIME };
        meter.add(measure(time), before.running * 2 >= before.cpus);
        let published = figure(&cluster.state().machines, cluster.node.own());
        if meter.figure() != 0 && meter.figure().abs_diff(published) > published / CHANGE_DIVISOR {
            load::set_speed(cluster, meter.figure());
        }
    }
}

fn figure(machines: &Machines, slot: u32) -> u32 {
    machines.get(slot).map_or(0, |it| it.speed)
}

/// The measured speed of a node in per cent of this one's. Measurements do not count if any node
/// has a `speed` in nodes.toml, since that is relative to all others.
pub(crate) fn measured(config: &Config, machines: &Machines, slot: u32) -> u16 {
    if config.nodes.iter().any(|it| it.hosting.speed_percent != u64::from(EQUAL)) {
        return EQUAL;
    }
    let noise = if cpu::is_emulated() { Noise::Emulator } else { Noise::Hardware };
    let all = config.nodes.iter().map(|it| figure(machines, it.slot));
    speed::relative(figure(machines, config.own), figure(machines, slot), all, noise)
}

/// The speed of a node in per cent of this one's, whether it is measured or configured.
pub(crate) fn relative(config: &Config, machines: &Machines, slot: u32) -> u16 {
    let configured = |slot| config.node(slot).map_or(100, |it| it.hosting.speed_percent);
    let measured = u64::from(measured(config, machines, slot));
    let percent = measured * configured(slot) / configured(config.own).max(1);
    u16::try_from(percent).unwrap_or(u16::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::nodes::machines::Machine;

    /// How the first node sees three, of which the second is slow and the third runs 0.2.0.
    fn speeds(setting: &str) -> [u16; 3] {
        let node =
            |slot| format!("[[node]]\nslot={slot}\nname=\"n{slot}\"\naddr=\"10.0.0.1{slot}\"\n");
        let text =
            format!("[holon]\nencryption=\"plain\"\n{}{setting}", [0, 1, 2].map(node).concat());
        let (config, mut machines) =
            (Config::parse(&text, "n0").expect("valid"), Machines::default());
        for (slot, speed) in [(0, 1000), (1, 200)] {
            machines.note(slot, Some(Machine { speed, ..Machine::default() }));
        }
        [0, 1, 2].map(|slot| relative(&config, &machines, slot))
    }

    #[test]
    fn a_configured_speed_replaces_all_measurements() {
        assert_eq!(speeds(""), [100, 20, 100]);
        assert_eq!(speeds("speed = 2"), [100, 100, 200]);
    }

    #[test]
    fn a_measurement_has_a_result() {
        assert!(measure(BUSY_MEASURING_TIME) > 0);
    }
}
