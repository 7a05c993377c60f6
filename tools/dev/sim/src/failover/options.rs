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

/// A fault of one node that does not end by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lasting {
    /// Its copy of a mirror goes back to a snapshot.
    RestoredDisk,
    /// Its state disk is full. In half of the runs, even the reserved space cannot be written.
    FullDisk,
    /// Its disk completes nothing, but its kernel keeps the lease.
    HungDisk,
    /// It has no daemon, but its kernel keeps the lease.
    DeadDaemon,
    /// It loses the link to the service's clients, but not that to the cluster.
    LostInterface,
    /// It returns only when the service has been removed and its grant forgotten.
    LongAbsence,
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
    /// A copy is started although it lacks a stamp.
    RestoreUnnoticed,
    /// A node without a record of the service's end takes it over.
    ClaimWithoutGrant,
    /// Only the daemon looks for the grant, and any time can pass before its claim takes effect.
    GrantCheckedEarly,
    /// A home that cannot write its job table remains the first choice.
    FailedClaimStays,
    /// The journal has no reserved space, so a node with a full disk is out of the log.
    NoReserve,
    /// Nothing watches a service's link.
    LinkUnwatched,
    /// A home keeps its service for as long as it has a lease.
    NoEviction,
    /// A daemon whose disk hangs passes its polls.
    NoDiskProbe,
    /// A home that has failed its polls loses its service without a kill.
    TimeoutWithoutFence,
    /// An eviction between the claim of a run and its start is ignored.
    EvictionForgotten,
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
    /// For how long there are faults, unless there is a lasting one.
    pub seconds: u64,
    /// The fault that outlasts the short ones.
    pub lasting: Option<Lasting>,
    /// The planted bug.
    pub bug: Option<Bug>,
}

impl Options {
    /// The options of a seed. Every third one has a lasting fault.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(!seed);
        let options = Self {
            nodes: rng.pick(&[3, 3, 4, 5]),
            medium: rng.pick(&[Medium::None, Medium::Disk, Medium::Mirror]),
            loss_ppm: rng.pick(&[0, 50_000, 200_000]),
            fault_every_s: Some(rng.pick(&[3, 6, 12])),
            seconds: 180,
            lasting: None,
            bug: None,
        };
        let lasting = rng.pick(&[
            Lasting::RestoredDisk,
            Lasting::FullDisk,
            Lasting::HungDisk,
            Lasting::DeadDaemon,
            Lasting::LostInterface,
            Lasting::LongAbsence,
        ]);
        match seed % 3 {
            1 => options.with(lasting),
            _ => options,
        }
    }

    /// These options with a lasting fault, and a medium to which it applies.
    #[must_use]
    pub fn with(self, lasting: Lasting) -> Self {
        let medium = if lasting == Lasting::RestoredDisk { Medium::Mirror } else { self.medium };
        Self { medium, lasting: Some(lasting), ..self }
    }
}
