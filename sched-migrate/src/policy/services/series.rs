//! The recent use of a service or a node.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Amount;

/// The samples that are needed for any conclusion.
pub const WINDOW: usize = 20;
/// The samples that are kept.
pub const KEPT: usize = 12 * WINDOW;
/// The share above which a node is overloaded.
const SHARE_MAX: u64 = 85;

/// Samples at regular intervals, latest first.
#[derive(Debug, Clone, Default)]
pub struct Series(VecDeque<Amount>);

impl Series {
    /// Adds a sample.
    pub fn push(&mut self, sample: Amount) {
        self.0.truncate(KEPT - 1);
        self.0.push_front(sample);
    }

    /// The 95th percentile of the CPU time and the peak of the memory, once a window is complete.
    #[must_use]
    pub fn need(&self) -> Option<Amount> {
        self.0.get(WINDOW - 1)?;
        let mut cpu: Vec<u64> = self.0.iter().map(|it| it.cpu).collect();
        cpu.sort_unstable();
        let cpu = *cpu.iter().nth_back(cpu.len() / 20)?;
        Some(Amount { cpu, memory: self.0.iter().map(|it| it.memory).max()? })
    }

    /// The mean CPU time of the last window, and the latest memory.
    #[must_use]
    pub fn present(&self) -> Amount {
        let add = |(sum, count): (u64, u64), it: &Amount| (sum.saturating_add(it.cpu), count + 1);
        let (sum, count) = self.0.iter().take(WINDOW).fold((0, 0), add);
        Amount { cpu: sum / count.max(1), memory: self.0.front().map_or(0, |it| it.memory) }
    }

    /// Whether a node of this size was overloaded throughout the last window.
    #[must_use]
    pub fn overloads(&self, size: Amount) -> bool {
        self.0.iter().take_while(|it| it.share_of(size) > SHARE_MAX).count() >= WINDOW
    }
}
