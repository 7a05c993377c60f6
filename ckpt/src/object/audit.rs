//! The login UID and session ID by which audit records name a thread's user.

use alloc::vec::Vec;

use super::attributes::Attributes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::record::{PartReader, PartWriter};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::THREADS_MAX;

/// The audit identity of a thread. Both values are `u32::MAX` outside a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditIds {
    /// `/proc/PID/loginuid`.
    pub login_uid: u32,
    /// `/proc/PID/sessionid`.
    pub session: u32,
}

/// One entry for each [`Attributes`] of an image part, in their order. It is a separate, optional
/// record because the entries of the thread list cannot grow without breaking older readers.
struct Audit(Vec<AuditIds>);

impl Record for Audit {
    const KIND: Kind = Kind::Audit;
    const VERSION: u16 = 1;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.0, THREADS_MAX, Field::Attributes, |ids, out| {
            out.u32(ids.login_uid)?;
            out.u32(ids.session)
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let all = reader.list(THREADS_MAX, 8, Field::Attributes, |reader| {
            Ok(AuditIds { login_uid: reader.u32()?, session: reader.u32()? })
        });
        all.map(Self)
    }
}

/// Writes the record, unless the IDs are unknown. They must be known for all threads or for none.
#[inline(never)]
pub(crate) fn put<'a>(
    part: &mut PartWriter,
    threads: impl ExactSizeIterator<Item = &'a Attributes>,
) -> Result<(), EncodeError> {
    let (mut all, count) = (Vec::new(), threads.len());
    all.try_reserve_exact(count)?;
    all.extend(threads.filter_map(|it| it.audit));
    match all.len() {
        0 => Ok(()),
        known if known == count => part.put(&Audit(all)),
        _ => Err(EncodeError::Bound(Field::Attributes)),
    }
}

/// Fills in the IDs, if the part has the record.
#[inline(never)]
pub(crate) fn take<'a>(
    part: &mut PartReader<'_>,
    threads: impl ExactSizeIterator<Item = &'a mut Attributes>,
) -> Result<(), DecodeError> {
    let Some(Audit(all)) = part.take()? else { return Ok(()) };
    if all.len() != threads.len() {
        return Err(DecodeError::Bound(Field::Attributes));
    }
    threads.zip(all).for_each(|(thread, ids)| thread.audit = Some(ids));
    Ok(())
}
