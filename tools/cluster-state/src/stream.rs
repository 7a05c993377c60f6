//! Commits the checkpoints of a tandem job without the log.
//!
//! The log opens a [`Stream`], which names two *witnesses*: the job's home and one holder. Each of
//! them syncs a further checkpoint together with its [`Notes`], and the checkpoint is committed
//! when both have. The notes of either one thus bound what has been released. A takeover seals
//! them, so that the bound stays true, and restores a checkpoint that is not below it.

use serde::{Deserialize, Serialize};

/// The checkpoints that may follow one in the log. A later stream compares as greater.
///
/// Once a job has had a stream, each checkpoint in the log begins another, if only a closed one.
/// That tells a takeover that the stream which it has sealed is no longer the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stream {
    /// The run that has begun it.
    pub run: u32,
    /// The number of the checkpoint in the log.
    pub base: u64,
    /// Whether the record's own checkpoint includes all that has been released.
    pub is_closed: bool,
    /// The home's time, which distinguishes it from failed attempts.
    pub nonce: i64,
    /// The slots of the home and of the holder.
    pub witnesses: [u32; 2],
}

impl Stream {
    /// The stream that has nothing after the checkpoint `base`.
    pub fn empty(run: u32, base: u64) -> Self {
        Self { run, base, is_closed: true, ..Self::default() }
    }

    /// What the record of the next run has, after [`choose`].
    pub fn closed(self) -> Self {
        Self { is_closed: true, ..self }
    }
}

/// Whether a run whose record has the stream `next` may follow a record that has `known`.
pub fn may_follow(next: Option<Stream>, known: Option<Stream>) -> bool {
    next.is_none_or(|it| it.is_closed) && next >= known
}

/// Whether the stream and the checkpoint in the log replace those of a record with a later version.
///
/// That may be the record of a failed claim, whose checkpoint has released nothing. Its number can
/// still equal or exceed that of one which has.
pub fn prevails<T: Numbered>(granted: (Option<Stream>, &T), known: (Option<Stream>, &T)) -> bool {
    granted.0 > known.0 || granted.1.run() > known.1.run() || granted.1.number() > known.1.number()
}

/// The description of a checkpoint.
pub trait Numbered: Clone {
    /// The numbers in a stream are consecutive.
    fn number(&self) -> u64;
    /// The run that has taken it.
    fn run(&self) -> u32;
}

/// What a witness has on its disk about a stream. A power cut may tear a part that it is writing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes<T> {
    /// The last two checkpoints, at first both the base. One that is unreadable is `None`.
    pub places: [Option<T>; 2],
    /// A checkpoint whose sync has completed. This is written afterwards, and so may lag.
    pub synced: u64,
    /// Whether the witness refuses further checkpoints.
    pub is_sealed: bool,
}

impl<T: Numbered> Notes<T> {
    /// The notes with which a stream begins.
    pub fn new(base: &T) -> Self {
        let places = [Some(base.clone()), Some(base.clone())];
        Self { places, synced: base.number(), is_sealed: false }
    }

    /// The place for the note of checkpoint `number`, unless the witness has to refuse it.
    pub fn place_for(&self, number: u64) -> Option<usize> {
        let is_next = self.newest().is_some_and(|it| it.checked_add(1) == Some(number));
        (is_next && !self.is_sealed).then_some(usize::from(number % 2 == 1))
    }

    fn newest(&self) -> Option<u64> {
        self.places.iter().flatten().map(T::number).max()
    }

    /// The last checkpoint that the witness may have acknowledged.
    fn bound(&self) -> Option<u64> {
        let is_torn = self.places.iter().any(Option::is_none);
        Some(self.newest()?.saturating_add(is_torn.into()))
    }

    /// Whether the witness is known to have had all of a checkpoint on its disk. Even a torn note
    /// on the next one shows that, because it is begun only after the commit.
    fn has_synced(&self, number: u64) -> bool {
        self.synced >= number || self.bound() > Some(number)
    }
}

/// A witness's answer to the request to seal a stream.
#[derive(Clone, Debug)]
pub enum Answer<T> {
    /// It may answer later.
    Silent,
    /// It has lost its notes, or has been removed.
    Blank,
    /// Its seal is durable.
    Sealed(Notes<T>),
}

/// The checkpoints from which a job may continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice<T> {
    /// Each may be used only if no node has an intact copy of those before it.
    pub candidates: Vec<T>,
    /// A candidate below this number is used on the assumption that this one is unfinished.
    pub bound: u64,
    /// Whether there is no point in asking again if none is intact.
    pub is_final: bool,
}

/// Decides where a job continues. `recorded` is the checkpoint that its record has with the stream.
///
/// A checkpoint that a power cut has torn looks like one that was acknowledged and then damaged. It
/// counts as unfinished only if both witnesses have it in that state, and neither knows that its
/// sync has completed. If one of them is gone for good, only the user can assume so, `by_hand`.
pub fn choose<T: Numbered>(recorded: &T, answers: &[Answer<T>; 2], by_hand: bool) -> Choice<T> {
    let notes = answers.iter().filter_map(|answer| match answer {
        Answer::Sealed(notes) => notes.bound().map(|_| notes),
        Answer::Silent | Answer::Blank => None,
    });
    let notes: Vec<_> = notes.collect();
    let is_final = !answers.iter().any(|it| matches!(it, Answer::Silent));
    let Some(bound) = notes.iter().filter_map(|it| it.bound()).min() else {
        return Choice { candidates: Vec::new(), bound: recorded.number(), is_final };
    };
    let bound = bound.max(recorded.number());
    let may_be_unfinished = bound > recorded.number()
        && !notes.iter().any(|it| it.has_synced(bound))
        && (notes.len() == answers.len() || by_hand && is_final);
    let noted = notes.iter().flat_map(|it| it.places.iter().flatten());
    let mut candidates: Vec<T> = [recorded].into_iter().chain(noted).cloned().collect();
    candidates.retain(|it| it.number() >= bound - u64::from(may_be_unfinished));
    // Both witnesses have the one at the bound, so it comes before a newer one.
    candidates.sort_by_key(|it| (it.number() < bound, it.number()));
    candidates.dedup_by_key(|it| it.number());
    Choice { candidates, bound, is_final }
}
