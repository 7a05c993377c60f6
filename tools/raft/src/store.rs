//! openraft's storage traits, over the journal and the caller's state machine.

use crate::format::{LogId, Payload, RaftEntry, RaftSnapshot, RaftVote, Snapshot, Types};
use crate::journal::{Journal, Record};
use crate::{LogName, Machine};
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use openraft::{EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, StoredMembership};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

/// No further entry is added to a message of this size.
const BATCH_LEN: usize = 256 << 10;

/// What outlives a restart of openraft, so that the machine does not go back in time.
pub(crate) struct State {
    pub(crate) journal: Journal,
    pub(crate) machine: Arc<dyn Machine>,
    applied: SnapshotMetaOf<Types>,
    /// Raising it locks out the remaining tasks of an instance of openraft.
    pub(crate) epoch: u64,
}

impl State {
    pub(crate) fn new(journal: Journal, machine: Arc<dyn Machine>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { journal, machine, applied: Default::default(), epoch: 0 }))
    }

    pub(crate) fn discard(&mut self, slot: u32) -> io::Result<()> {
        self.journal.discard(slot)?;
        self.applied = Default::default();
        self.machine.restore(None).map_err(io::Error::other)
    }

    fn apply(&mut self, RaftEntry { log_id, payload }: RaftEntry) -> io::Result<String> {
        let mut answer = String::new();
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(data) => {
                answer = self.machine.apply(log_id.index, &data).map_err(io::Error::other)?;
            }
            EntryPayload::Membership(members) => {
                self.applied.last_membership = StoredMembership::new(Some(log_id), members);
            }
        }
        self.applied.last_log_id = Some(log_id);
        Ok(answer)
    }

    fn save(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        match &self.journal.content.snapshot {
            Some(saved) if saved.at >= snapshot.at => Ok(()),
            _ => self.journal.write(vec![Record::Snapshot(snapshot.clone())]),
        }
    }
}

/// The access of one instance of openraft to the [`State`].
#[derive(Clone)]
pub(crate) struct Store {
    state: Arc<Mutex<State>>,
    epoch: u64,
}

impl Store {
    pub(crate) fn new(state: &Arc<Mutex<State>>) -> Self {
        Self { state: state.clone(), epoch: state.lock().epoch }
    }

    pub(crate) fn lock(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = Some(self.state.lock()).filter(|state| state.epoch == self.epoch);
        state.ok_or_else(|| io::Error::other("the log is restarting"))
    }

    /// Makes a blank node part of a log. Returns the log that the node belongs to.
    pub(crate) fn adopt(&self, log: LogName) -> io::Result<LogName> {
        let journal = &mut self.lock()?.journal;
        match journal.content.log {
            Some(own) => Ok(own),
            None => journal.write(vec![Record::Log(log)]).map(|()| log),
        }
    }

    fn write(&self, record: Record) -> io::Result<()> {
        self.lock()?.journal.write(vec![record])
    }

    fn entries(&self, range: impl RangeBounds<u64>, len_max: usize) -> io::Result<Vec<RaftEntry>> {
        let (state, mut entries, mut len) = (self.lock()?, Vec::new(), 0);
        let rest = (range.start_bound(), std::ops::Bound::Unbounded);
        for (index, entry) in state.journal.content.entries.range::<u64, _>(rest) {
            if !range.contains(index) || len >= len_max {
                break;
            }
            if let Payload::Data(data) = &entry.payload {
                len += data.len();
            }
            entries.push(entry.clone().into());
        }
        Ok(entries)
    }
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<RaftEntry>>
    where
        R: RangeBounds<u64> + Send,
    {
        self.entries(range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, from: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.entries(from..end, BATCH_LEN)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.lock()?.journal.content.vote.map(Into::into))
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let content = &self.lock()?.journal.content;
        Ok(LogState {
            last_purged_log_id: content.purged.map(Into::into),
            last_log_id: content.last().map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.write(Record::Vote((*vote).into()))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.lock()?.journal.set_committed(committed.map(Into::into))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.lock()?.journal.content.committed.map(Into::into))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + Send,
    {
        let records = entries.into_iter().map(|entry| Record::Entry(entry.into())).collect();
        self.lock()?.journal.write(records)?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write(Record::Truncate(last.map_or(0, |last| last.index + 1)))
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.write(Record::Purge(last.into()))
    }
}

impl RaftSnapshotBuilder<Types> for Store {
    type SnapshotData = String;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let mut state = self.lock()?;
        let snapshot = Snapshot::new(&state.applied, state.machine.snapshot());
        state.save(&snapshot)?;
        Ok(snapshot.into_raft())
    }
}

impl RaftStateMachine<Types> for Store {
    type SnapshotData = String;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        let applied = self.lock()?.applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let answer = self.lock()?.apply(entry)?;
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        data: String,
    ) -> io::Result<()> {
        let mut state = self.lock()?;
        state.save(&Snapshot::new(meta, data.clone()))?;
        state.machine.restore(Some(&data)).map_err(io::Error::other)?;
        state.applied = meta.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(self.lock()?.journal.content.snapshot.clone().map(Snapshot::into_raft))
    }
}
