//! Decides how many frames a node allocates for lending. All amounts are in pages.
//!
//! Normally the node has the frames that owners have reserved, and a few more in advance. It
//! allocates them only from available memory above 1.25 times `keep`.
//!
//! The node becomes *short* when less than `keep` is available. It then frees unreserved frames
//! immediately, and asks owners for the rest. It stays short until 1.25 times `keep` is available.
//! Without this hysteresis, every program that starts would move pages back and forth.

/// The configured limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of frames.
    pub max: u32,
    /// The memory to keep available for the node's own use.
    pub keep: u64,
    /// The number of frames to allocate ahead of demand.
    pub prealloc: u32,
}

/// The current memory usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The memory available to programs.
    pub available: u64,
    /// The frames allocated for lending.
    pub frames: u32,
    /// The frames that owners have reserved.
    pub reserved: u32,
}

/// Whether the node lends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LendingMode {
    /// New reservations are granted.
    Open,
    /// Existing reservations remain, but do not grow.
    Closed,
    /// All pages must be handed back.
    Draining,
}

/// The targets for the driver to apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// The number of frames to reach, by allocating more or freeing unreserved ones.
    pub frames: u32,
    /// The argument for [`super::holder::Holder::set_pressure`].
    pub pressure: Option<u32>,
}

/// The lending policy. Its only state is whether the node is short of memory.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lending {
    is_short: bool,
}

fn pages(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

impl Lending {
    /// Whether the node was short of memory at the last call of [`Self::plan`].
    #[must_use]
    pub const fn is_short(&self) -> bool {
        self.is_short
    }

    /// Computes the targets for the current memory usage.
    pub fn plan(&mut self, limits: &Limits, usage: &Usage, mode: LendingMode) -> Plan {
        let recovered = limits.keep.saturating_add(limits.keep / 4);
        if usage.available >= recovered {
            self.is_short = false;
        }
        self.is_short |= usage.available < limits.keep;
        if mode != LendingMode::Open {
            let pressure = Some(if mode == LendingMode::Draining { 0 } else { usage.reserved });
            return Plan { frames: 0, pressure };
        }
        if self.is_short {
            // Aim halfway between the two thresholds, to leave a margin above `keep`.
            let goal = limits.keep.saturating_add(limits.keep / 8);
            let missing = pages(goal.saturating_sub(usage.available));
            let frames = usage.frames.saturating_sub(missing).min(limits.max);
            return Plan { frames, pressure: Some(frames) };
        }
        if usage.reserved > limits.max {
            return Plan { frames: limits.max, pressure: Some(limits.max) };
        }
        let can_grow = pages(usage.available.saturating_sub(recovered));
        let wanted = usage.reserved.saturating_add(limits.prealloc).min(limits.max);
        // Tolerate up to twice `prealloc` unreserved frames before freeing any.
        let is_too_much =
            usage.frames > wanted.saturating_add(limits.prealloc) || usage.frames > limits.max;
        let frames = if is_too_much {
            wanted
        } else {
            wanted.min(usage.frames.saturating_add(can_grow)).max(usage.frames)
        };
        Plan { frames, pressure: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { max: 1000, keep: 800, prealloc: 100 };

    fn usage(available: u64, frames: u32, reserved: u32) -> Usage {
        Usage { available, frames, reserved }
    }

    fn plan(lending: &mut Lending, usage: &Usage) -> (u32, Option<u32>) {
        let plan = lending.plan(&LIMITS, usage, LendingMode::Open);
        (plan.frames, plan.pressure)
    }

    #[test]
    fn frames_are_preallocated_beyond_reservations() {
        let mut lending = Lending::default();
        assert_eq!(plan(&mut lending, &usage(5000, 0, 0)), (100, None));
        assert_eq!(plan(&mut lending, &usage(5000, 100, 80)), (180, None));
        assert_eq!(plan(&mut lending, &usage(5000, 280, 80)), (280, None), "within tolerance");
        assert_eq!(plan(&mut lending, &usage(5000, 281, 80)), (180, None));
        assert_eq!(
            plan(&mut lending, &usage(5000, 990, 990)),
            (1000, None),
            "capped at the maximum"
        );
        assert_eq!(plan(&mut lending, &usage(1003, 10, 5)), (13, None), "limited by free memory");
    }

    #[test]
    fn a_shortage_reclaims_frames_with_hysteresis() {
        let mut lending = Lending::default();
        assert_eq!(plan(&mut lending, &usage(799, 500, 450)), (399, Some(399)));
        // The unreserved frames are freed, but the node stays short up to the upper threshold.
        assert_eq!(plan(&mut lending, &usage(850, 450, 450)), (400, Some(400)));
        assert_eq!(
            plan(&mut lending, &usage(900, 400, 400)),
            (400, Some(400)),
            "and grants nothing"
        );
        assert!(lending.is_short());
        assert_eq!(plan(&mut lending, &usage(1000, 400, 400)), (400, None));
        assert_eq!(plan(&mut lending, &usage(900, 400, 400)), (400, None), "not short from above");
        assert_eq!(plan(&mut lending, &usage(0, 400, 400)), (0, Some(0)));
    }

    #[test]
    fn a_lower_limit_hands_pages_back() {
        let mut lending = Lending::default();
        let limits = Limits { max: 50, ..LIMITS };
        let plan = lending.plan(&limits, &usage(5000, 200, 120), LendingMode::Open);
        assert_eq!(plan, Plan { frames: 50, pressure: Some(50) });
        let plan = lending.plan(&limits, &usage(5000, 200, 20), LendingMode::Open);
        assert_eq!(plan, Plan { frames: 50, pressure: None });
        let none = Limits { max: 0, ..LIMITS };
        let plan = lending.plan(&none, &usage(5000, 0, 0), LendingMode::Open);
        assert_eq!(plan, Plan { frames: 0, pressure: None });
    }

    #[test]
    fn a_closed_node_keeps_its_reservations() {
        let mut lending = Lending::default();
        let plan = lending.plan(&LIMITS, &usage(5000, 200, 120), LendingMode::Closed);
        assert_eq!(plan, Plan { frames: 0, pressure: Some(120) });
        let plan = lending.plan(&LIMITS, &usage(5000, 200, 120), LendingMode::Draining);
        assert_eq!(plan, Plan { frames: 0, pressure: Some(0) });
    }
}
