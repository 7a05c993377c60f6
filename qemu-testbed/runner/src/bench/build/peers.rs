//! The distributed compilers that Holon is compared with. `build-peers.sh` has their settings.
//! Their daemons end with the guests.

use anyhow::{anyhow, ensure, Context, Result};

use crate::bench::guests::{self, SCRIPTS};
use crate::bench::options;
use crate::bench::turns::{Measured, Side};
use crate::support::cluster::{eventually, Cluster, SOON};

/// All peers.
pub(in crate::bench) const PEERS: &[Side] = &[Side::Distcc, Side::Pump, Side::Icecream];
/// The winners of `tune-build-peers`, which takes too long to run each time.
pub(in crate::bench) const FASTEST_FOR_C: &[Side] = &[Side::Pump];
pub(in crate::bench) const FASTEST_FOR_CXX: &[Side] = &[Side::Distcc];
const PACKAGES: &str = "distcc distcc-pump icecc";
/// A step that takes more seconds has hung.
const STEP_MAX_S: u32 = 240;

/// The peers of a build, each ready for use or with the reason why it is not.
pub(super) struct Peers<'a> {
    cluster: &'a Cluster,
    states: Vec<(Side, Result<()>)>,
}

impl<'a> Peers<'a> {
    pub(super) fn none(cluster: &'a Cluster) -> Self {
        Self { cluster, states: Vec::new() }
    }

    /// Installs and starts these peers. Each compiles a trivial file with this suffix on node2, so
    /// that its compiler is there and cached.
    pub(super) fn start(cluster: &'a Cluster, sides: &[Side], suffix: &str) -> Self {
        if options::holon_only() {
            return Self::none(cluster);
        }
        println!("\nSetting up the peers.");
        let installed = guests::install(cluster, PACKAGES);
        let distccd = step(cluster, 2, "distccd");
        let start = |side| {
            installed.as_ref().map_err(|error| anyhow!("cannot install {PACKAGES}: {error:#}"))?;
            if side == Side::Icecream {
                start_icecream(cluster)?;
            } else if let Err(error) = &distccd {
                return Err(anyhow!("cannot start distccd: {error:#}"));
            }
            step(cluster, 1, &format!("warm-up {} {suffix}", word(side))).map(drop)
        };
        Self { cluster, states: sides.iter().map(|side| (*side, start(*side))).collect() }
    }

    pub(super) fn sides(&self) -> impl Iterator<Item = Side> + '_ {
        self.states.iter().map(|(side, _)| *side)
    }

    /// What must precede a `make` command to use this peer.
    pub(super) fn prefix(side: Side) -> String {
        format!("sh {SCRIPTS}/build-peers.sh run {}", word(side))
    }

    /// Calls `build` with the peer's prefix. It is an error if node2 has compiled nothing.
    pub(super) fn measure(
        &self,
        side: Side,
        build: impl FnOnce(&str) -> Result<Measured>,
    ) -> Result<Measured> {
        let (_, state) =
            self.states.iter().find(|it| it.0 == side).context("it was not started")?;
        state.as_ref().map_err(|error| anyhow!("cannot set it up: {error:#}"))?;
        let before = self.compiled_on_node2(side)?;
        let mut measured = build(&Self::prefix(side))?;
        let files = self.compiled_on_node2(side)?.saturating_sub(before);
        ensure!(files > 0, "node2 has compiled nothing in a build of {:.2} s", measured.figure);
        measured.detail += &format!(", {files} files compiled on node2");
        Ok(measured)
    }

    /// How many files node2 has compiled so far, according to the peer's log.
    fn compiled_on_node2(&self, side: Side) -> Result<usize> {
        let count = match side {
            Side::Icecream => step(self.cluster, 1, "count-icecream")?,
            _ => step(self.cluster, 2, "count-distcc")?,
        };
        count.parse().with_context(|| format!("build-peers.sh printed {count:?} as a count"))
    }
}

/// The name of a peer in `build-peers.sh`.
fn word(side: Side) -> &'static str {
    match side {
        Side::Icecream => "icecream",
        Side::Pump => "pump",
        _ => "distcc",
    }
}

fn step(cluster: &Cluster, node: usize, words: &str) -> Result<String> {
    cluster.sh(node, &format!("timeout {STEP_MAX_S} sh {SCRIPTS}/build-peers.sh {words}"))
}

fn start_icecream(cluster: &Cluster) -> Result<()> {
    step(cluster, 1, "icecc-scheduler")?;
    // Otherwise a daemon's first connection could be refused, which delays its login.
    eventually("icecream's scheduler to listen", SOON, || {
        let sockets = cluster.sh(1, "ss -Hlt 'sport = :8765'")?;
        Ok((!sockets.is_empty()).then_some(()))
    })?;
    for node in 1..=cluster.len() {
        step(cluster, node, "iceccd")?;
    }
    // Until then, icecream silently compiles locally.
    eventually("icecream's daemons to log in to its scheduler", SOON, || {
        let count = step(cluster, 1, "count-logins")?;
        Ok(count.parse().is_ok_and(|count: usize| count >= cluster.len()).then_some(()))
    })
}
