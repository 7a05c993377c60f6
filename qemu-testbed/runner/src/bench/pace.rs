//! How fast the host is just now. A rented one differs from minute to minute by a factor of three,
//! which is more than the sides of a long benchmark do.

use std::hint::black_box;
use std::sync::mpsc::{channel, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::time::{clock_gettime, ClockId};

const PAUSE: Duration = Duration::from_millis(250);
const NUMBERS: u32 = 5000;

/// Does the work, and tells how often the host could do a fixed small task in a second of processor
/// time meanwhile.
pub(super) fn during<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let (running, ended) = channel::<()>();
    thread::scope(|scope| {
        let sampler = scope.spawn(move || {
            let mut all = vec![sample()];
            while ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                all.push(sample());
            }
            all.iter().sum::<f64>() / all.len() as f64
        });
        let result = work();
        drop(running);
        (result, sampler.join().unwrap_or(f64::NAN))
    })
}

fn sample() -> f64 {
    let used = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    };
    let began = used();
    let mut numbers: Vec<u32> = (0..NUMBERS).map(|n| n.wrapping_mul(0x9e37_79b9)).collect();
    black_box(&mut numbers).sort_unstable();
    1.0 / (used() - began)
}
