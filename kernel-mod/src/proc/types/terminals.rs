//! Finds the *inner* terminals of a job: the pseudoterminals whose master it has open.

use kapi::{
    fd::{
        file_ref::FileRef,
        pty::{self, State},
    },
    Result,
};
use sched_migrate::table::Table;

use super::tree::Member;

const O_ACCMODE: u32 = 3;
const O_RDWR: u32 = 2;

/// An inner terminal.
pub(crate) struct Inner {
    pub(crate) state: State,
    /// How many of its open files the job has descriptors for.
    pub(crate) files: u32,
}

/// By the identity of each terminal.
#[derive(Default)]
pub(crate) struct Terminals(Table<u64, Inner>);

impl Terminals {
    #[inline(never)]
    pub(crate) fn of(members: &[Member]) -> Result<Self> {
        let (mut all, mut ends) = (Table::<u64, Inner>::new(), Table::<usize, u64>::new());
        for member in members {
            for file in member.snapshot.outline.fds.iter().map(|it| &it.file) {
                let Some(end) = file.pty() else { continue };
                ends.insert(file.identity(), end.terminal)?;
                if end.role != pty::MASTER || file.info().flags & O_ACCMODE != O_RDWR {
                    continue;
                }
                let state = file.pty_state(&member.task)?;
                // An image names a terminal by its number, which another devpts can have too.
                if all.iter().all(|(_, it)| it.state.number != state.number) {
                    all.insert(end.terminal, Inner { state, files: 0 })?;
                }
            }
        }
        for (_, terminal) in ends.iter() {
            all.get_mut(*terminal).into_iter().for_each(|it| it.files += 1);
        }
        Ok(Self(all))
    }

    /// The terminal of which the file is an end.
    pub(crate) fn find(&self, file: &FileRef) -> Option<&Inner> {
        self.0.get(file.pty()?.terminal)
    }

    /// Whether one of them is the controlling terminal of a process.
    pub(crate) fn controls(&self, member: &Member) -> bool {
        let facts = &member.snapshot.outline.facts;
        let session = facts.sid.unsigned_abs();
        facts.has_tty != 0 && session != 0 && self.iter().any(|it| it.state.session == session)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Inner> {
        self.0.iter().map(|(_, it)| it)
    }
}
