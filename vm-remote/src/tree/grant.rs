//! A node keeps copies under a *grant*, which its home ends by a *recall*. Who made the change
//! waits for the node's *receipt*, or until the node can't be using any copy: each answer lets it
//! do so for a *term* from the moment of asking, by its own clock, and comes behind all recalls.

use netproto::{Duration, Instant};

/// The term, for a time scale.
#[must_use]
pub fn term(timescale: u32) -> Duration {
    Duration::from_ms(1000).times(timescale.into())
}

/// What a home knows of one node's recalls.
#[derive(Debug, Default, Clone, Copy)]
pub struct Lender {
    sent: u64,
    /// The last one that the node needs time for: it has pages to unmap.
    slow: u64,
    received: u64,
    /// No term of the node began later. A silent one is waited for once, not for each file.
    since_ns: u64,
}

/// What a changer waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wait {
    /// The receipt.
    pub number: u64,
    /// When it needs none any more.
    pub until: Instant,
}

impl Lender {
    /// Numbers a recall. If it can't be sent, the node learns of the gap from the next number.
    pub fn recall(&mut self, now: Instant, is_slow: bool) -> u64 {
        if self.is_settled() {
            self.since_ns = now.as_ns();
        }
        self.sent += 1;
        if is_slow {
            self.slow = self.sent;
        }
        self.sent
    }

    /// An answer goes out, with this number of recalls before it.
    pub fn answer(&mut self, now: Instant) -> u64 {
        self.since_ns = now.as_ns();
        self.sent
    }

    /// The number of the last recall.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// A receipt came.
    pub fn receipt(&mut self, now: Instant, number: u64) {
        if self.received < number && number <= self.sent {
            (self.received, self.since_ns) = (number, now.as_ns());
        }
    }

    /// The session has ended, and with it all that the node's processes can do.
    pub fn lost(&mut self) {
        self.received = self.sent;
    }

    /// Whether this receipt is there.
    #[must_use]
    pub fn has(&self, number: u64) -> bool {
        self.received >= number
    }

    /// Whether all are.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.has(self.sent)
    }

    /// What to wait for after a change. The node that asked for it hears the recall before the
    /// answer, so only slow ones count there. A tenth more is for clocks that differ.
    #[must_use]
    pub fn wait(&self, term: Duration, has_asked: bool) -> Option<Wait> {
        let number = if has_asked { self.slow } else { self.sent };
        let until = Instant::from_ns(self.since_ns).after(term.plus(term.over(10)));
        if self.has(number) {
            None
        } else {
            Some(Wait { number, until })
        }
    }
}

/// What a node knows of one home's recalls.
#[derive(Debug, Default, Clone, Copy)]
pub struct Borrower {
    seen: u64,
}

impl Borrower {
    /// Whether some of the first so many never came: then all copies have to end.
    #[must_use]
    pub fn has_missed(&self, sent: u64) -> bool {
        self.seen < sent
    }

    /// The copies that these recalls are about have ended.
    pub fn obeyed(&mut self, number: u64) {
        self.seen = self.seen.max(number);
    }

    /// For a receipt.
    #[must_use]
    pub fn seen(&self) -> u64 {
        self.seen
    }
}

const RECENT: usize = 64;

/// The last recalls of a view. One can overtake the answer that brings its grant.
#[derive(Debug)]
pub struct Recent {
    handles: [u64; RECENT],
    count: usize,
}

impl Default for Recent {
    fn default() -> Self {
        Self { handles: [0; RECENT], count: 0 }
    }
}

impl Recent {
    /// Notes one; handle 0 stands for all.
    pub fn note(&mut self, handle: u64) {
        if let Some(place) = self.handles.get_mut(self.count % RECENT) {
            *place = handle;
        }
        self.count += 1;
    }

    /// To be taken before asking.
    #[must_use]
    pub fn mark(&self) -> usize {
        self.count
    }

    /// Whether a grant that was asked for at the mark has surely not been recalled.
    #[must_use]
    pub fn spares(&self, mark: usize, handle: u64) -> bool {
        let mut since = (mark..self.count).filter_map(|at| self.handles.get(at % RECENT));
        self.count - mark <= RECENT && since.all(|other| ![0, handle].contains(other))
    }
}

/// What changes all the time gets no grants: its changers would wait for nothing.
#[derive(Debug, Default, Clone, Copy)]
pub struct Heat {
    since_ns: u64,
    grants: u32,
}

impl Heat {
    const GRANTS_MAX: u32 = 8;

    /// Whether there may be another one in this term.
    pub fn allows(&mut self, now: Instant, term: Duration) -> bool {
        if now.since(Instant::from_ns(self.since_ns)) >= term {
            *self = Self { since_ns: now.as_ns(), grants: 0 };
        }
        self.grants < Self::GRANTS_MAX
    }

    /// There was one.
    pub fn granted(&mut self) {
        self.grants += 1;
    }
}
