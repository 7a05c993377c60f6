//! The commits of a tandem job, with the decisions of [`holon_cluster_state::stream`] and the log's
//! own rule for claims.
//!
//! A seed interleaves the steps of homes and takeovers with faults. No home is ever fenced, and a
//! takeover may begin at any time from any old record, so safety cannot rest on a lease.

mod disk;
mod home;
mod takeover;
mod world;

pub use world::run;

/// A mistake that the simulation has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A takeover only reads the notes.
    NoSeal,
    /// A seal is not synced.
    VolatileSeal,
    /// A witness syncs the checkpoint, but not its note.
    VolatileNote,
    /// A witness syncs the note, but not the checkpoint.
    VolatileData,
    /// The home releases output after its own sync.
    NoWaitForHolder,
    /// The home releases output after the holder's reply.
    NoWaitForHome,
    /// The home uses a stream, and so a new holder or file, that the log does not have.
    StreamBeforeLog,
    /// A takeover passes over a damaged checkpoint on the word of one witness.
    DamagedAsUnfinished,
    /// A takeover passes over a damaged checkpoint although a witness has noted its sync.
    SyncIgnored,
    /// A failed claim's checkpoint passes for that of a later run with the same number.
    RivalNumber,
    /// A takeover claims its run although the home has begun another stream.
    OverlookedStream,
    /// A restarted daemon closes the stream with the checkpoint in its job table.
    StaleClose,
    /// A stream is opened although a node of release 0.2.0 can take the job over.
    OlderNodeIgnored,
}

/// A promise that a seed has broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// A run has begun from a state that lacks released output.
    RolledBack,
    /// A run has released output that its successor does not have.
    TwoRuns,
    /// The job cannot continue although all nodes are up and no disk has lost synced data.
    Stuck,
}
