//! The actions that a [`Mover`](crate::Mover) requests from its driver.

use alloc::collections::{TryReserveError, VecDeque};

use netproto::id::{AttemptId, Epoch, GlobalPid, RequestId, Slot};
use netproto::msg::migrate::ImageKind;
use netproto::time::Duration;

use crate::failure::Failure;
use crate::message::Message;
use crate::source::Work;

/// An action for the driver. Effects must be performed in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Send a message. It may be dropped if the peer is down, because [`Mover::handle_peer_down`]
    /// ends the wait for a reply. If the link is full, it must be queued in order.
    ///
    /// [`Mover::handle_peer_down`]: crate::Mover::handle_peer_down
    Send {
        /// The receiver.
        to: Slot,
        /// The message.
        message: Message,
    },
    /// Source: take the manifest and send it. Then nothing, or [`Mover::capture_failed`].
    ///
    /// [`Mover::capture_failed`]: crate::Mover::capture_failed
    Prepare {
        /// The attempt, which also identifies the image.
        attempt: AttemptId,
        /// The process.
        process: GlobalPid,
        /// Running, or about to execute.
        kind: ImageKind,
        /// The target node.
        target: Slot,
        /// The process's origin.
        origin: Slot,
        /// The process's epoch.
        epoch: Epoch,
    },
    /// Source: stop the process (unless it is stopped already from the attempt before), capture it
    /// and compare with the attempt's manifest. For an exec: pass the point of no return, unless it
    /// is passed already. Then [`Mover::frozen`], [`Mover::incompatible`] or
    /// [`Mover::capture_failed`].
    ///
    /// [`Mover::frozen`]: crate::Mover::frozen
    /// [`Mover::incompatible`]: crate::Mover::incompatible
    /// [`Mover::capture_failed`]: crate::Mover::capture_failed
    Freeze {
        /// The attempt.
        attempt: AttemptId,
        /// The process.
        process: GlobalPid,
        /// The target has failed to prepare. Unless a blocker explains that, the result is
        /// incompatible, because the process may have changed and changed back.
        has_failed: bool,
    },
    /// Source: send the freeze image that was made at the freeze (for an exec, an empty one).
    SendFreezeImage {
        /// The attempt.
        attempt: AttemptId,
        /// The process.
        process: GlobalPid,
        /// The target node.
        target: Slot,
    },
    /// Source: release the images and references of an attempt that has ended or will be repeated.
    DropImage {
        /// The attempt.
        attempt: AttemptId,
    },
    /// Source: resume the process here, at this epoch. Also cancels a pending [`Effect::Freeze`].
    Thaw {
        /// The process.
        process: GlobalPid,
        /// Its epoch.
        epoch: Epoch,
    },
    /// Source, which is the origin too: the process runs elsewhere; its task here becomes the
    /// surrogate, its memory waits to be fetched. Signals that came to it after its capture are for
    /// the body.
    BecomeSurrogate {
        /// The process.
        process: GlobalPid,
        /// Where its body is.
        slot: Slot,
        /// The body's epoch.
        epoch: Epoch,
    },
    /// Source, which is not the origin: the process runs elsewhere; its task here ends without
    /// being noticed, its memory waits to be fetched. Signals that came to it after its capture
    /// are for the body.
    End {
        /// The process.
        process: GlobalPid,
        /// Where its body is.
        slot: Slot,
        /// The body's epoch.
        epoch: Epoch,
    },
    /// Source: the placed exec did not start at its target and won't, and it has passed the point
    /// of no return here. Place the saved image again ([`Work::PlacedAgain`]) or execute it here,
    /// at this epoch. Also ends a [`Effect::Freeze`] that has not come to its end.
    ///
    /// [`Work::PlacedAgain`]: crate::source::Work::PlacedAgain
    PlaceAgain {
        /// The process.
        process: GlobalPid,
        /// Its epoch.
        epoch: Epoch,
        /// Where it did not start.
        not_at: Slot,
    },
    /// Source: kill the frozen tree. Either its origin is down, or the origin has dropped its entry
    /// and the target cannot report who won.
    Kill {
        /// The process.
        process: GlobalPid,
        /// The cause.
        failure: Failure,
    },
    /// Target: prepare the process from its manifest. Then call [`Mover::restored`] or
    /// [`Mover::restore_failed`].
    ///
    /// [`Mover::restored`]: crate::Mover::restored
    /// [`Mover::restore_failed`]: crate::Mover::restore_failed
    Restore {
        /// The attempt.
        attempt: AttemptId,
        /// The process.
        process: GlobalPid,
        /// The task that the process is restored into.
        arrival: Arrival,
    },
    /// Target: apply the freeze image. Then [`Mover::applied`] or [`Mover::restore_failed`].
    ///
    /// [`Mover::applied`]: crate::Mover::applied
    /// [`Mover::restore_failed`]: crate::Mover::restore_failed
    Apply {
        /// The attempt.
        attempt: AttemptId,
        /// The process.
        process: GlobalPid,
    },
    /// Target: let the process run here, from now on at this epoch.
    Release {
        /// The attempt.
        attempt: AttemptId,
        /// The process.
        process: GlobalPid,
        /// Its origin.
        origin: Slot,
        /// Its epoch.
        epoch: Epoch,
    },
    /// Target: undo the restore, then call [`Mover::discarded`]. A helper that was a surrogate
    /// becomes that surrogate again.
    ///
    /// [`Mover::discarded`]: crate::Mover::discarded
    Discard {
        /// The attempt.
        attempt: AttemptId,
        /// The process.
        process: GlobalPid,
        /// The task that the process is restored into.
        arrival: Arrival,
    },
    /// Origin: the body is elsewhere now, or has another epoch. The surrogate's signals go there.
    Moved {
        /// The process.
        process: GlobalPid,
        /// Where its body is.
        slot: Slot,
        /// The body's epoch.
        epoch: Epoch,
    },
    /// Origin: the body's node is down. The surrogate exits with "node lost", or restarts its saved
    /// exec. Late messages from the body have a lower epoch.
    BodyLost {
        /// The process.
        process: GlobalPid,
        /// Where its body was.
        slot: Slot,
        /// The surrogate's epoch from now on.
        epoch: Epoch,
    },
    /// A body's node: the origin is down. The body ends with "origin lost".
    OriginLost {
        /// The process.
        process: GlobalPid,
    },
    /// Source: the process was killed while its target took it over: kill it there, and not its
    /// descendants. That is this very node if it stays and its origin has forgotten it.
    KillBody {
        /// The process.
        process: GlobalPid,
        /// Where its body is.
        slot: Slot,
        /// The body's epoch.
        epoch: Epoch,
    },
    /// The request has ended.
    Report(Report),
}

/// How a process comes to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// Into a task that the job's init makes for it.
    Guest,
    /// Home to its origin, into the task of the surrogate that stands for it.
    Home,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// The request.
    pub request: RequestId,
    /// The process.
    pub process: GlobalPid,
    /// The kind of migration.
    pub work: Work,
    /// The target node.
    pub target: Slot,
    /// The epoch that it has there, or why it is not there.
    pub result: Result<Epoch, Failure>,
    /// The downtime.
    pub frozen: Duration,
    /// The duration of the whole request.
    pub total: Duration,
    /// How often it was prepared.
    pub tries: u8,
}

/// The queue of effects.
///
/// Capacity for the worst case between two polls is reserved when an attempt starts, so no effect
/// is lost for lack of memory.
#[derive(Debug)]
pub(crate) struct Effects {
    own: Slot,
    queue: VecDeque<Effect>,
    /// Messages of this node to itself, which never leave it.
    local: VecDeque<Message>,
}

impl Effects {
    pub(crate) const fn new(own: Slot) -> Self {
        Self { own, queue: VecDeque::new(), local: VecDeque::new() }
    }

    pub(crate) fn reserve(&mut self, more: usize) -> Result<(), TryReserveError> {
        self.queue.try_reserve(more)?;
        self.local.try_reserve(more)
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message } if to == self.own => self.local.push_back(message),
            _ => self.queue.push_back(effect),
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.queue.pop_front()
    }

    pub(crate) fn pop_local(&mut self) -> Option<Message> {
        self.local.pop_front()
    }
}
