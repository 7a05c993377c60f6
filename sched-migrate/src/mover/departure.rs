//! Which moves a node still makes while it prepares to shut down or sleep.

use netproto::id::GlobalPid;
use netproto::time::Instant;

use super::Mover;
use crate::source::Start;

/// What a move does for a node that is going down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A process leaves its job's home, and would be killed when that goes down.
    Spread,
    /// A guest leaves, or a job together with its home.
    Evacuation,
    /// A guest can continue only on its job's home.
    Need,
}

/// The moves that may leave this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departures {
    /// All.
    Open,
    /// The node is being emptied, and the processes of its own jobs stay. One may still return to
    /// its origin, because its parent can come home only together with it.
    Evacuating,
    /// The time is over. A guest that needs its home may still try, since its system call would
    /// fail otherwise, and it could exit with an ordinary status instead of counting as lost.
    Closed,
}

impl Departures {
    pub(super) const fn allows(self, purpose: Purpose, is_to_origin: bool) -> bool {
        match (self, purpose) {
            (Self::Open, _) | (_, Purpose::Need) | (Self::Evacuating, Purpose::Evacuation) => true,
            (Self::Evacuating, Purpose::Spread) => is_to_origin,
            (Self::Closed, Purpose::Spread | Purpose::Evacuation) => false,
        }
    }
}

impl Mover {
    /// Sets which moves may leave, and cancels the others, unless their targets commit them first.
    pub fn set_departures(&mut self, now: Instant, departures: Departures) {
        self.departures = departures;
        let mut last = None;
        while let Some(process) = self.forbidden_after(last) {
            last = Some(process);
            self.abort(now, process);
        }
    }

    fn forbidden_after(&self, last: Option<GlobalPid>) -> Option<GlobalPid> {
        let allows = |it: &Start| self.departures.allows(it.purpose, it.target == it.origin);
        let forbidden = self.sources.iter().filter(|(_, source)| !allows(source.start()));
        forbidden.map(|(process, _)| process).find(|process| Some(*process) > last)
    }
}
