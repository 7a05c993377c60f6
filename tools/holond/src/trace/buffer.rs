//! Holds a bounded number of records until the client's node collects them.

use holon_api::trace::{Batch, Record, Totals};
use std::collections::HashMap;

/// The limit on the encoded size of a batch. A message can hold 15 MiB.
const BATCH_LEN_MAX: usize = 4 << 20;
/// The approximate encoded size of a record without its texts.
const RECORD_LEN: usize = 100;

#[derive(Default)]
pub(super) struct Buffer {
    records: Vec<Record>,
    len: usize,
    /// The index of each thread's latest record, if that is a slice.
    latest: HashMap<u32, usize>,
    pub(super) totals: Totals,
}

impl Buffer {
    /// Adds a record, or counts it as dropped. A slice that continues another extends it.
    pub(super) fn push(&mut self, record: Record) {
        let text_len = match &record {
            Record::Slice(new) => {
                let latest = self.latest.get(&new.tid).and_then(|at| self.records.get_mut(*at));
                match latest {
                    Some(Record::Slice(old))
                        if old.activity == new.activity && old.end_us == new.start_us =>
                    {
                        old.end_us = new.end_us;
                        return;
                    }
                    _ => 0,
                }
            }
            Record::Program(program) => {
                self.latest.remove(&program.tid);
                program.command.len()
            }
            Record::Gone(tid) => {
                self.latest.remove(tid);
                0
            }
            Record::Event(_, event) => RECORD_LEN + event.reason.as_ref().map_or(0, String::len),
        };
        if self.len + RECORD_LEN + text_len > BATCH_LEN_MAX {
            self.totals.dropped_records += 1;
            return;
        }
        self.len += RECORD_LEN + text_len;
        if let Record::Slice(slice) = &record {
            self.latest.insert(slice.tid, self.records.len());
        }
        self.records.push(record);
    }

    pub(super) fn take(&mut self) -> Batch {
        let totals = self.totals;
        let Self { records, .. } = std::mem::replace(self, Self { totals, ..Self::default() });
        Batch { records, totals }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::trace::{Activity, Slice};

    fn slice(tid: u32, start_us: u64) -> Slice {
        Slice { tid, activity: Activity::Child, start_us, end_us: start_us + 10 }
    }

    #[test]
    fn a_long_wait_is_one_record() {
        let mut buffer = Buffer::default();
        for (tid, start_us) in [(2, 0), (3, 0), (2, 10), (2, 20)] {
            buffer.push(Record::Slice(slice(tid, start_us)));
        }
        let records = buffer.take().records;
        assert!(matches!(records[..], [Record::Slice(Slice { end_us: 30, .. }), _]), "{records:?}");
    }

    #[test]
    fn a_full_buffer_counts_what_it_drops() {
        let (mut buffer, room) = (Buffer::default(), BATCH_LEN_MAX / RECORD_LEN);
        (0..room + 7).for_each(|_| buffer.push(Record::Gone(2)));
        assert_eq!(buffer.take().records.len(), room);
        buffer.push(Record::Gone(2));
        let batch = buffer.take();
        assert_eq!((batch.records.len(), batch.totals.dropped_records), (1, 7));
    }
}
