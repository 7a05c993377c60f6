//! Makes the reasons and the facts out of one table.

/// What users read of a reason.
pub(super) struct Text {
    pub(super) code: &'static str,
    pub(super) name: &'static str,
    pub(super) why: &'static str,
    pub(super) help: &'static str,
}

/// What a fact means for a process that is about to execute a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AtExec {
    /// It keeps the process here.
    Counts,
    /// The exec puts an end to it.
    Ends,
    /// It keeps the exec here, and a move carries it.
    Only,
}

macro_rules! reasons {
    ($(
        $code:ident $reason:ident $name:literal [$($fact:ident: $at_exec:ident),+]
            $why:literal
            $help:literal;
    )+) => {
        /// Why a process can't move, or can't execute elsewhere.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Reason {
            $(#[doc = $why] $reason,)+
        }

        impl Reason {
            /// In the order of their codes.
            pub(super) const ALL: &[Self] = &[$(Self::$reason,)+];

            pub(super) const fn text(self) -> &'static Text {
                match self {
                    $(Self::$reason => &Text {
                        code: stringify!($code), name: $name, why: $why, help: $help,
                    },)+
                }
            }
        }

        /// What may be so of a process, and is a reason then.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fact {
            $($(#[doc = $why] $fact,)+)+
        }

        impl Fact {
            pub(super) const ALL: &[Self] = &[$($(Self::$fact,)+)+];

            pub(super) const fn meaning(self) -> (Reason, AtExec) {
                match self {
                    $($(Self::$fact => (Reason::$reason, AtExec::$at_exec),)+)+
                }
            }
        }
    };
}
pub(super) use reasons;
