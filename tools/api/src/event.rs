//! Kinds of events.

macro_rules! kinds {
    ($($kind:ident $name:literal $text:literal)*) => {
        /// What an event is about.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum EventKind {
            $(#[doc = $text] $kind,)*
        }

        impl EventKind {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// As events have it.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// What happened, for people.
            pub const fn text(self) -> &'static str {
                match self { $(Self::$kind => $text,)* }
            }
        }
    };
}

kinds! {
    NodeUp "node-up" "A node is heard."
    NodeDown "node-down" "A node has left, or is not heard any more."
    NodeGivenUp "node-given-up" "Most nodes miss a node, and give up the memory that it keeps."
    NoHandshake "no-handshake" "A node is down, and WireGuard has no handshake with it."
    NodeCordoned "node-cordoned" "New work stays away from the node."
    NodeUncordoned "node-uncordoned" "The node takes new work again."
    DrainStart "drain-start" "A drain of the node begins."
    DrainDone "drain-done" "A drain ended; a reason tells why the node may not be powered off."
    JobStarted "job-started" "A job's command runs."
    JobRestarted "job-restarted" "A job's command runs again, after the loss of its home."
    JobEnded "job-ended" "A job is over."
    JobLost "job-lost" "A job is over because its home was lost or started anew."
    JobFenced "job-fenced" "The last run of a lost job is known to be over: it may run again."
    OutOfMemory "out-of-memory" "The kernel's OOM killer killed a process of the job."
    OutputDropped "output-dropped" "A job's log reached its size limit; old output was discarded."
    MigrateStart "migrate-start" "A move was asked for."
    MigrateRefused "migrate-refused" "A move did not begin: the process can't move."
    MigrateDone "migrate-done" "A process was moved."
    MigrateFailed "migrate-failed" "A move failed; the reason tells what became of the process."
    Placed "placed" "A program runs on another node, by exec placement."
    PlacedAgain "placed-again" "The node was lost where a placed program ran: it runs again."
    NodeLost "node-lost" "A process ended with the node that it ran on."
    OriginLost "origin-lost" "A process ended because the node of its surrogate was lost."
    MemoryLost "memory-lost" "A process lost memory that another node had."
    MappingRefused "mapping-refused" "A process can't store to a file that another node writes."
    MappingAtHome "mapping-at-home" "A process goes home: another node writes a file that it maps."
    FileSlow "file-slow" "A thousand reads or writes of one file have each waited for the home."
    Process "process" "Something else happened to a process."
}

impl From<EventKind> for String {
    fn from(kind: EventKind) -> Self {
        kind.name().into()
    }
}
