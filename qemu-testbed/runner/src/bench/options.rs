//! The options of this run, which apply to all benchmarks.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::OnceLock;

use clap::{value_parser, Args};

use crate::instance::control::Encryption;

pub(super) const ROUNDS: u8 = 5;

static CHOSEN: OnceLock<Options> = OnceLock::new();
static DEFAULT_ROUNDS: AtomicU8 = AtomicU8::new(ROUNDS);

/// How to measure.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Options {
    /// Use only this kind of link [default: both, if a benchmark supports WireGuard]
    #[arg(long, value_enum)]
    pub encryption: Option<Encryption>,
    /// How often each side of a comparison is measured, unless a benchmark has a fixed number.
    /// Several rounds follow one that is discarded [default: 5, or fewer in a long benchmark]
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    rounds: Option<u8>,
    /// Skip what Holon is compared with, if a benchmark supports that
    #[arg(long)]
    holon_only: bool,
    /// Print a profile of each node for Holon's first round; implies --holon-only
    #[arg(long)]
    profile: bool,
}

pub(super) fn choose(options: Options) {
    CHOSEN.get_or_init(|| options);
}

/// Sets the rounds of the next benchmark, unless `--rounds` was given.
pub(super) fn set_default_rounds(rounds: u8) {
    DEFAULT_ROUNDS.store(rounds, Ordering::Relaxed);
}

pub(super) fn rounds() -> usize {
    let chosen = CHOSEN.get().and_then(|it| it.rounds);
    chosen.unwrap_or_else(|| DEFAULT_ROUNDS.load(Ordering::Relaxed)).into()
}

/// How many rounds are discarded before so many. The emulator translates the code in the first,
/// which burdens whichever side runs it first.
pub(super) fn discarded(rounds: usize) -> usize {
    usize::from(rounds > 1)
}

/// Sampling slows the guests, so a profiled run is compared with nothing.
pub(super) fn holon_only() -> bool {
    CHOSEN.get().is_some_and(|it| it.holon_only || it.profile)
}

pub(super) fn profile() -> bool {
    CHOSEN.get().is_some_and(|it| it.profile)
}
