//! The parameters of one run.

use holon_simkit::Rng;

/// Where the service keeps its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// It has no volume, so only the lease and its grant restrain it.
    None,
    /// A shared disk with persistent reservations.
    Disk,
    /// A mirror on the first two nodes.
    Mirror,
}

/// A mistake that is planted to show that the simulation would find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A job is killed three seconds after its lease has lapsed.
    LateLease,
    /// Only a running daemon kills a job.
    FenceInDaemon,
    /// A lapse between the claim of a run and its start is ignored.
    LapseForgotten,
    /// One voter's silence counts as a majority's.
    OneVoter,
    /// A run starts although the log has refused its claim.
    ClaimIgnored,
    /// A disk is mounted while its previous owner is still registered.
    MountBeforePreempt,
    /// A delayed takeover preempts a later one.
    PreemptNewer,
    /// A primary continues without its peer before the log says so.
    ExclusionNotLogged,
    /// A copy counts as current as soon as its resynchronization begins.
    StaleCopy,
    /// The report that a copy is current takes effect even after its next exclusion.
    LateInclusion,
}

/// The cluster and what happens to it.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The number of nodes, all of which vote.
    pub nodes: usize,
    /// The kind of volume.
    pub medium: Medium,
    /// The datagrams that are lost, of a million.
    pub loss_ppm: u64,
    /// The mean time between two faults; `None` for a run with nothing but loss.
    pub fault_every_s: Option<u64>,
    /// For how long there are faults.
    pub seconds: u64,
    /// The planted bug.
    pub bug: Option<Bug>,
}

impl Options {
    /// The options of a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(!seed);
        Self {
            nodes: rng.pick(&[3, 3, 4, 5]),
            medium: rng.pick(&[Medium::None, Medium::Disk, Medium::Mirror]),
            loss_ppm: rng.pick(&[0, 50_000, 200_000]),
            fault_every_s: Some(rng.pick(&[3, 6, 12])),
            seconds: 180,
            bug: None,
        }
    }
}
