//! The macro that generates `Reason` and `Fact` from the table.

/// The operations that a fact prevents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Blocks {
    /// Both a migration and the placement of an exec.
    Both,
    /// Only a migration, because execve(2) discards the state in question.
    Move,
    /// Only the placement of an exec, because a migration carries the state and an exec does not.
    Exec,
}

macro_rules! reasons {
    ($(
        $code:ident $reason:ident $name:literal $summary:literal {
            $($fact:ident: $blocks:ident $why:literal $help:literal;)+
        }
    )+) => {
        /// A class of obstacles to a migration, with a stable code and name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Reason {
            $(#[doc = $summary] $reason,)+
        }

        impl Reason {
            /// In the order of their codes.
            pub(super) const ALL: &[Self] = &[$(Self::$reason,)+];

            /// The stable code, such as `R05`.
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$reason => stringify!($code),)+
                }
            }

            /// The stable short name, such as `threads`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$reason => $name,)+
                }
            }

            /// A sentence that covers all of its facts, for the reference and for other users.
            pub const fn why(self) -> &'static str {
                match self {
                    $(Self::$reason => $summary,)+
                }
            }
        }

        /// One specific cause of a [`Reason`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fact {
            $($(#[doc = concat!("The object ", $why)] $fact,)+)+
        }

        impl Fact {
            pub(super) const ALL: &[Self] = &[$($(Self::$fact,)+)+];

            /// The reason that it is reported under.
            pub const fn reason(self) -> Reason {
                match self {
                    $($(Self::$fact => Reason::$reason,)+)+
                }
            }

            pub(super) const fn scope(self) -> Blocks {
                match self {
                    $($(Self::$fact => Blocks::$blocks,)+)+
                }
            }

            /// The rest of a sentence whose subject is the object: "is a socket."
            pub const fn why(self) -> &'static str {
                match self {
                    $($(Self::$fact => $why,)+)+
                }
            }

            /// The remedy, as a sentence.
            pub const fn help(self) -> &'static str {
                match self {
                    $($(Self::$fact => $help,)+)+
                }
            }
        }
    };
}
pub(super) use reasons;
