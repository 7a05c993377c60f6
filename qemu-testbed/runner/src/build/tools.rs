//! Builds the tools on the host. What is linked against an older libc runs with a newer one.

use std::sync::OnceLock;

use anyhow::Result;
use holon_packages::programs::{self, Program};

use super::{module, Purpose};
use crate::place;
use crate::ui::Step;

/// The programs in the packages for users.
const TOOLS: &[&str] = &["clusterctl", "holond", "holon-restore"];
/// The programs that test the module from inside a guest.
const TESTS: &[&str] = &["holon-attack", "holon-devtest", "holon-filetest"];

/// Saving the incremental state slows a first build down. The daemon is by far the largest crate,
/// and the others would be compiled twice, because the testbed or the unit tests share them.
const NO_STATE: &str = "--config=profile.dev.package.holond.incremental=false";

/// This compiles much faster, but a busy daemon then cannot keep up under emulation.
const UNOPTIMIZED: [&str; 4] = [
    "--config=profile.dev.opt-level=0",
    "--config=profile.dev.package.iced-x86.opt-level=0",
    "--config=profile.dev.package.netproto.opt-level=0",
    "--config=profile.dev.package.clusterctl.incremental=false",
];

/// How the tools are compiled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Profile {
    /// As the tests are, which have built most of it already; with the compiler's own checks.
    #[default]
    Tested,
    /// For users, and for those who measure.
    Shipped,
}

/// What this process was told to use.
static PROFILE: OnceLock<Profile> = OnceLock::new();

/// Chooses how all tools of this process are compiled, once.
pub(crate) fn choose(profile: Profile) {
    PROFILE.get_or_init(|| profile);
}

/// The programs that cargo builds for the guests.
pub(crate) struct Built {
    /// Those in the packages for users.
    pub tools: Vec<Program>,
    /// Those that test the module.
    pub tests: Vec<Program>,
}

/// Builds them with the features of the whole workspace, which the unit tests use too.
pub(crate) fn build(purpose: Purpose) -> Result<Built> {
    let step = Step::start("build the tools");
    let mut args = vec!["--workspace"];
    let tests = if purpose == Purpose::Tests { TESTS } else { &[] };
    args.extend(TOOLS.iter().chain(tests).flat_map(|name| ["--bin", name]));
    if *PROFILE.get_or_init(Profile::default) == Profile::Shipped {
        args.push("--release");
    } else {
        args.extend((!module::is_incremental()).then_some(NO_STATE));
        if purpose == Purpose::Trial {
            args.extend(UNOPTIMIZED);
        }
    }
    let mut all = programs::build(&place::repo(), &[], &args)?;
    // Cargo reports them in any order, and the order is part of the key of their packages.
    all.sort();
    let (tests, tools) = all.into_iter().partition(|(name, _)| TESTS.contains(&name.as_str()));
    step.done();
    Ok(Built { tools, tests })
}
