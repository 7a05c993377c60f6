//! Adapters for the crate's decoders. Each returns the field values in wire order, and the
//! re-encoded message.

use netproto::fault_reply::{self, FaultReply, Fragment, Subject};
use netproto::msg::eviction::Eviction;
use netproto::msg::file::{Cancel, Event, Ref, Reply, Request, Status};
use netproto::msg::fs;
use netproto::msg::hello::Hello;
use netproto::msg::migrate::{
    Abort, Cas, CasOutcome, CasResult, Committed, FreezeChunk, Prepare, Prepared, Progress, Refused,
};
use netproto::msg::page::{HeldPage, PageData, PageGet, PageStatus};
use netproto::msg::rswap::{self, Batch, HandBack, HandBackReason, Limit, Offer, SwapGet};
use netproto::msg::space::Done;
use netproto::msg::stream::{Ready, Record};
use netproto::msg::surrogate::{Continued, Exited, ExitedAck, Signal, Stopped};
use netproto::page::Addresses;
use netproto::{GlobalPid, Incarnation, Kind, RequestId, Slot};
use zerocopy::IntoBytes;

use crate::reference::{FAULT_REPLY, HELD, HELLO, PAGE_GET, STATUS, SWAP_GET};

type Read = Option<(Vec<u64>, Vec<u8>)>;

fn of(process: GlobalPid) -> [u64; 2] {
    [process.job.0.into(), process.pid.0.into()]
}

fn long(value: i64) -> u64 {
    u64::from_le_bytes(value.to_le_bytes())
}

fn signed(value: i32) -> u64 {
    u32::from_le_bytes(value.to_le_bytes()).into()
}

/// Decodes a message of the given kind.
pub(crate) fn read(kind: u16, bytes: &[u8]) -> Read {
    match kind >> 8 {
        2 => migrate(Kind(kind), bytes),
        3 => surrogate(Kind(kind), bytes),
        5 if kind >= Kind::FILE_READY.0 => stream(Kind(kind), bytes),
        5 => file(Kind(kind), bytes),
        6 => swap(Kind(kind), bytes),
        8 => holonfs(Kind(kind), bytes),
        _ => other(kind, bytes),
    }
}

fn stream(kind: Kind, bytes: &[u8]) -> Read {
    if kind == Kind::FILE_READY {
        let (it, rest) = Ready::decode(bytes).ok()?;
        let values =
            vec![it.file.0, it.mask.into(), it.is_exclusive.into(), it.offers_lease.into()];
        return Some((values, [&it.encode(), rest].concat()));
    }
    let (it, rest) = Record::decode(bytes).ok()?;
    let mut values = vec![it.lease.file.0, it.lease.number, it.count as u64, it.data.len() as u64];
    values.extend([it.verb as u64 + 1, it.has_more.into()]);
    Some((values, [&it.encode(), it.data, rest].concat()))
}

fn holonfs(kind: Kind, bytes: &[u8]) -> Read {
    match kind {
        Kind::FS_REQUEST => {
            let fs::Request { header: it, groups, name, data } = fs::Request::decode(bytes).ok()?;
            let mut values =
                [it.request, it.mount, it.handle, it.open, it.caps].map(u64::from).to_vec();
            values.extend([it.uid, it.reply_len_max].map(u64::from));
            values.extend([it.op.into(), groups.len() as u64, name.len() as u64]);
            Some((values, [it.as_bytes(), groups.as_bytes(), name, data].concat()))
        }
        Kind::FS_REPLY => {
            let (it, data) = fs::Reply::decode(bytes).ok()?;
            let mut values = vec![it.request.get(), it.recalls.get(), long(it.result.get())];
            values.extend([it.handle, it.attr.size].map(u64::from));
            values.extend([it.attr.mode, it.attr.flags].map(u64::from));
            Some((values, [it.as_bytes(), data].concat()))
        }
        Kind::FS_RECALL => {
            let it = fs::Recall::decode(bytes).ok()?;
            let values = [it.number, it.mount, it.handle, it.flags].map(u64::from);
            Some((values.to_vec(), it.as_bytes().to_vec()))
        }
        _ => {
            let it = fs::RecallAck::decode(bytes).ok()?;
            let values = [it.number, it.mount, it.handle, it.flags].map(u64::from);
            Some((values.to_vec(), it.as_bytes().to_vec()))
        }
    }
}

fn migrate(kind: Kind, bytes: &[u8]) -> Read {
    match kind {
        Prepare::KIND => {
            let (it, chunk) = Prepare::decode(bytes).ok()?;
            let [job, pid] = of(it.process);
            let (len, offset) = (it.total_len.into(), it.offset.into());
            let (origin, what) = (it.origin.get().into(), it.kind.number().into());
            let values = vec![it.attempt.0, job, pid, it.epoch.0, len, offset, origin, what];
            Some((values, [&it.encode(), chunk].concat()))
        }
        Prepared::KIND => {
            let it = Prepared::decode(bytes).ok()?;
            Some((vec![it.attempt.0], it.encode().to_vec()))
        }
        Progress::KIND => {
            let it = Progress::decode(bytes).ok()?;
            Some((vec![it.attempt.0], it.encode().to_vec()))
        }
        Refused::KIND => {
            let it = Refused::decode(bytes).ok()?;
            Some((vec![it.attempt.0, it.reason.into()], it.encode().to_vec()))
        }
        Abort::KIND => {
            let it = Abort::decode(bytes).ok()?;
            Some((vec![it.attempt.0, it.reason.into()], it.encode().to_vec()))
        }
        FreezeChunk::KIND => {
            let (it, chunk) = FreezeChunk::decode(bytes).ok()?;
            let values = vec![it.attempt.0, it.total_len.into(), it.offset.into()];
            Some((values, [&it.encode(), chunk].concat()))
        }
        Cas::KIND => {
            let it = Cas::decode(bytes).ok()?;
            let [job, pid] = of(it.process);
            let values = vec![it.attempt.0, job, pid, it.expect_epoch.0, it.new_slot.get().into()];
            Some((values, it.encode().to_vec()))
        }
        CasResult::KIND => {
            let it = CasResult::decode(bytes).ok()?;
            let outcome = match it.outcome {
                CasOutcome::Lost => 0,
                CasOutcome::Won => 1,
                CasOutcome::Unknown => 2,
            };
            let values = vec![it.attempt.0, it.epoch.0, outcome, it.slot.get().into()];
            Some((values, it.encode().to_vec()))
        }
        Committed::KIND => {
            let it = Committed::decode(bytes).ok()?;
            Some((vec![it.attempt.0, it.epoch.0, it.fetch_bytes], it.encode().to_vec()))
        }
        other => panic!("{other:?}"),
    }
}

fn surrogate(kind: Kind, bytes: &[u8]) -> Read {
    let state = |process, epoch: netproto::Epoch, more: Option<u64>| {
        of(process).into_iter().chain([epoch.0]).chain(more).collect()
    };
    match kind {
        Signal::KIND => {
            let it = Signal::decode(bytes).ok()?;
            let [job, pid] = of(it.process);
            let (signo, code) = (signed(it.signo), signed(it.code));
            let sender = [it.sender_pid.into(), it.sender_uid.into()];
            let rest = [it.flags.bits().into(), it.member.into(), it.value];
            let values = [&[job, pid, it.epoch.0, signo, code][..], &sender, &rest].concat();
            Some((values, it.encode().to_vec()))
        }
        Exited::KIND => {
            let it = Exited::decode(bytes).ok()?;
            let [job, pid] = of(it.process);
            let used = it.usage;
            let mut values =
                vec![job, pid, it.epoch.0, used.user_ns, used.system_ns, it.status.into()];
            values.extend(used.counters);
            Some((values, it.encode().to_vec()))
        }
        Stopped::KIND => {
            let it = Stopped::decode(bytes).ok()?;
            Some((state(it.process, it.epoch, Some(it.signo.into())), it.encode().to_vec()))
        }
        Continued::KIND => {
            let it = Continued::decode(bytes).ok()?;
            Some((state(it.process, it.epoch, None), it.encode().to_vec()))
        }
        ExitedAck::KIND => {
            let it = ExitedAck::decode(bytes).ok()?;
            Some((state(it.process, it.epoch, None), it.encode().to_vec()))
        }
        other => panic!("{other:?}"),
    }
}

fn file(kind: Kind, bytes: &[u8]) -> Read {
    match kind {
        Request::KIND => {
            let (it, data) = Request::decode(bytes).ok()?;
            let (op, flags) = (it.op.0.into(), it.flags.0.into());
            let values = vec![it.request.0, it.file.0, it.arg0, it.arg1, op, flags];
            Some((values, [&it.encode(), data].concat()))
        }
        Reply::KIND => {
            let (it, data) = Reply::decode(bytes).ok()?;
            Some((vec![it.request.0, long(it.result)], [&it.encode(), data].concat()))
        }
        Cancel::KIND => {
            let it = Cancel::decode(bytes).ok()?;
            Some((vec![it.request.0, it.file.0], it.encode().to_vec()))
        }
        Ref::KIND => {
            let it = Ref::decode(bytes).ok()?;
            Some((vec![it.file.0, signed(it.delta)], it.encode().to_vec()))
        }
        Event::KIND => {
            let it = Event::decode(bytes).ok()?;
            Some((vec![it.file.0, it.mask.into()], it.encode().to_vec()))
        }
        other => panic!("{other:?}"),
    }
}

fn swap(kind: Kind, bytes: &[u8]) -> Read {
    match kind {
        Kind::SWAP_RESERVE | Kind::SWAP_GRANT => {
            let it = Limit::decode(bytes).ok()?;
            let values = vec![it.sequence, it.limit.into(), it.spare.into()];
            Some((values, it.encode().to_vec()))
        }
        HandBack::KIND => {
            let it = HandBack::decode(bytes).ok()?;
            let reason = match it.reason {
                HandBackReason::Pressure => 1,
                HandBackReason::Drain => 2,
            };
            Some((vec![it.pages.into(), it.limit.into(), reason], it.encode().to_vec()))
        }
        Offer::KIND => {
            let it = Offer::decode(bytes).ok()?;
            Some((vec![it.spare.into()], it.encode().to_vec()))
        }
        kind => {
            let (it, parts) = Batch::decode(kind, bytes).ok()?;
            let mut values = vec![it.request.0];
            // The horizon is reserved in replies, and the flags are reserved except in FETCH.
            values.extend((kind.0 % 2 == 1).then_some(it.horizon.0));
            values.push(it.count.into());
            values.extend((kind == Kind::SWAP_FETCH).then_some(u64::from(it.flags.bits())));
            let items = parts.iter().flat_map(|(item, _)| item.encode());
            let contents = parts.iter().filter_map(|(_, content)| content);
            let encoded = it.encode().into_iter().chain(items);
            Some((values, encoded.chain(contents.flatten().copied()).collect()))
        }
    }
}

fn other(kind: u16, bytes: &[u8]) -> Read {
    match kind {
        _ if [Kind::EVICT, Kind::EVICTED].contains(&Kind(kind)) => {
            let it = Eviction::decode(bytes).ok()?;
            Some((vec![it.token, it.job.0.into()], it.encode().to_vec()))
        }
        _ if kind == Done::KIND.0 => {
            let it = Done::decode(bytes).ok()?;
            Some((vec![it.space.0], it.encode().to_vec()))
        }
        _ if kind == Kind::PAGE_DATA.0 => {
            let (it, content) = PageData::decode(bytes).ok()?;
            let status = match it.status {
                PageStatus::Data => 1,
                PageStatus::Zero => 2,
                PageStatus::Gone => 3,
                PageStatus::Busy => 4,
                PageStatus::Held => 5,
                PageStatus::Shared => 6,
                PageStatus::Cached => 7,
            };
            let values = vec![it.request.0, it.space.0, it.index, it.page_sum.into(), status];
            Some((values, [&it.encode(), content].concat()))
        }
        HELLO => {
            let it = Hello::decode(bytes).ok()?;
            Some((vec![4096, it.module_version.into(), it.features], it.encode().to_vec()))
        }
        PAGE_GET => {
            let it = PageGet::decode(bytes).ok()?;
            let (count, flags) = (it.count.into(), it.flags.bits().into());
            let values = vec![it.request.0, it.space.0, it.index, count, flags, it.skipped.into()];
            Some((values, it.encode().to_vec()))
        }
        HELD => {
            let it = HeldPage::decode(bytes).ok()?;
            Some((vec![it.generation, it.entry.into()], it.encode().to_vec()))
        }
        SWAP_GET => {
            let it = SwapGet::decode(bytes).ok()?;
            let (entry, flags) = (it.entry.into(), it.flags.bits().into());
            Some((vec![it.request.0, it.generation, entry, flags], it.encode().to_vec()))
        }
        FAULT_REPLY => decode_fault_reply(bytes),
        STATUS => {
            let (it, rest) = Status::decode(bytes).ok()?;
            let words = [it.kind, it.mode, it.uid, it.gid, it.rdev, it.dev, it.nlink, it.blksize];
            let more = [it.ino, long(it.size)];
            let values = words.into_iter().map(u64::from).chain(more).collect();
            Some((values, [&it.encode(), rest].concat()))
        }
        other => panic!("{other:#06x}"),
    }
}

/// Decodes a fault reply header by wrapping it in a valid datagram with a matching data length.
fn decode_fault_reply(head: &[u8]) -> Read {
    let subject = Subject::Swapped { entry: 0, generation: 1, status: rswap::Status::Gone };
    let check = rswap::PageCheck::NONE;
    let some = FaultReply { request: RequestId(9), subject, check, fragment: Fragment::NONE };
    let mut front = fault_reply::encode(&addresses(), &some);
    front[fault_reply::DATA_OFFSET - 32..].copy_from_slice(head.first_chunk::<32>()?);
    crate::valid::fix_checksum(&mut front, true);
    let part = Fragment { number: head[22], count: head[23] };
    let len = u16::from_le_bytes([head[24], head[25]]).into();
    let (_, it) = fault_reply::decode(&front, part.range(len).len()).ok()?;
    let (name, number, sort) = match it.subject {
        Subject::PostCopy { space, index, .. } => (space.0, index, 1),
        Subject::Swapped { entry, generation, .. } => (entry.into(), generation, 2),
    };
    let (status, count) = (head[21].into(), it.fragment.count.into());
    let (part, sum, len) = (it.fragment.number.into(), it.check.sum.into(), it.check.len.into());
    let values = vec![name, number, sum, sort, status, part, count, len];
    let encoded = fault_reply::encode(&addresses(), &it);
    (head.len() == 32).then(|| (values, encoded[fault_reply::DATA_OFFSET - 32..].to_vec()))
}

fn addresses() -> Addresses {
    let incarnation = |byte| Incarnation([byte; 16]);
    Addresses {
        source: Slot::new(1).expect("a slot"),
        source_incarnation: incarnation(1),
        destination: Slot::new(2).expect("a slot"),
        destination_incarnation: incarnation(2),
    }
}
