//! User, groups and capabilities.

use alloc::vec::Vec;

use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::GROUPS_MAX;

/// The four ids of a user or of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ids {
    /// Real.
    pub real: u32,
    /// Effective.
    pub effective: u32,
    /// Saved.
    pub saved: u32,
    /// For access to files.
    pub fs: u32,
}

/// Capability sets, one bit each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Caps {
    /// Inheritable.
    pub inheritable: u64,
    /// Permitted.
    pub permitted: u64,
    /// Effective.
    pub effective: u64,
    /// Bounding.
    pub bounding: u64,
    /// Ambient.
    pub ambient: u64,
}

/// Credentials, in the ids of the initial user namespace.
#[derive(Debug, PartialEq, Eq)]
pub struct Creds {
    /// User ids.
    pub user: Ids,
    /// Group ids.
    pub group: Ids,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Capabilities.
    pub caps: Caps,
    /// `SECBIT_*`.
    pub securebits: u32,
    /// `PR_GET_DUMPABLE`: 0, 1 or 2.
    pub dumpable: u8,
    /// `PR_GET_NO_NEW_PRIVS`.
    pub no_new_privs: bool,
}

/// `CAP_SETGID`, `CAP_SETUID`, `CAP_SETPCAP`.
const SETGID: u64 = 1 << 6;
const SETUID: u64 = 1 << 7;
const SETPCAP: u64 = 1 << 8;
/// `SECBIT_NOROOT`; `SECBIT_KEEP_CAPS`, which everybody may set; those that lock others.
const NOROOT: u32 = 1;
const KEEP_CAPS: u32 = 1 << 4;
const LOCKS: u32 = 0xaa;

impl Ids {
    fn has(&self, id: u32) -> bool {
        [self.real, self.effective, self.saved].contains(&id)
    }

    /// Whether a task with `had` may take these without a capability.
    fn are_within(&self, had: &Self) -> bool {
        [self.real, self.effective, self.saved].into_iter().all(|id| had.has(id))
            && (had.has(self.fs) || had.fs == self.fs)
    }
}

impl Creds {
    /// The credentials with which a program of this user starts.
    pub fn of_user(uid: u32, gid: u32, groups: Vec<u32>, bounding: u64) -> Self {
        let ids = |id| Ids { real: id, effective: id, saved: id, fs: id };
        let permitted = if uid == 0 { bounding } else { 0 };
        Self {
            user: ids(uid),
            group: ids(gid),
            groups,
            caps: Caps { permitted, effective: permitted, bounding, ..Caps::default() },
            securebits: 0,
            dumpable: 1,
            no_new_privs: false,
        }
    }

    /// Whether a task with the credentials `had` could have obtained these without executing a
    /// privileged file.
    pub fn are_within(&self, had: &Self) -> bool {
        let able = had.caps.reachable(had);
        let may = |cap: u64| able & cap != 0;
        let caps = &self.caps;
        let inheritable =
            had.caps.inheritable | if may(SETPCAP) { had.caps.bounding } else { able };
        let bits = self.securebits | KEEP_CAPS == had.securebits | KEEP_CAPS
            || (may(SETPCAP) && had.securebits & LOCKS & !self.securebits == 0);
        (self.user.are_within(&had.user) || may(SETUID))
            && (self.group.are_within(&had.group) || may(SETGID))
            && (self.groups == had.groups || may(SETGID))
            && (caps.permitted | caps.effective | caps.ambient) & !able == 0
            && caps.inheritable & !inheritable == 0
            && caps.bounding & !had.caps.bounding == 0
            && bits
    }
}

impl Caps {
    /// All capabilities that the owner can obtain. Root regains dropped ones at its next exec.
    fn reachable(&self, owner: &Creds) -> u64 {
        let is_root = owner.user.has(0) && owner.securebits & NOROOT == 0;
        self.permitted | if is_root { self.bounding | self.inheritable } else { 0 }
    }
}

fn encode_ids(ids: &Ids, out: &mut Writer) -> Result<(), EncodeError> {
    out.u32(ids.real)?;
    out.u32(ids.effective)?;
    out.u32(ids.saved)?;
    out.u32(ids.fs)
}

fn decode_ids(reader: &mut Reader<'_>) -> Result<Ids, DecodeError> {
    Ok(Ids {
        real: reader.u32()?,
        effective: reader.u32()?,
        saved: reader.u32()?,
        fs: reader.u32()?,
    })
}

impl Record for Creds {
    const KIND: Kind = Kind::Creds;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        match self.dumpable {
            0..=2 => Ok(()),
            _ => Err(Field::Dumpable),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_ids(&self.user, out)?;
        encode_ids(&self.group, out)?;
        out.count(self.groups.len(), GROUPS_MAX, Field::Groups)?;
        for group in &self.groups {
            out.u32(*group)?;
        }
        let Caps { inheritable, permitted, effective, bounding, ambient } = self.caps;
        for set in [inheritable, permitted, effective, bounding, ambient] {
            out.u64(set)?;
        }
        out.u32(self.securebits)?;
        out.u8(self.dumpable)?;
        out.u8(u8::from(self.no_new_privs))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let user = decode_ids(reader)?;
        let group = decode_ids(reader)?;
        let groups = reader.list(GROUPS_MAX, 4, Field::Groups, Reader::u32)?;
        let caps = Caps {
            inheritable: reader.u64()?,
            permitted: reader.u64()?,
            effective: reader.u64()?,
            bounding: reader.u64()?,
            ambient: reader.u64()?,
        };
        let securebits = reader.u32()?;
        let dumpable = reader.u8()?;
        let no_new_privs = flag(reader)?;
        Ok(Self { user, group, groups, caps, securebits, dumpable, no_new_privs })
    }
}

/// Takes a flag: 0 or 1.
pub(crate) fn flag(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::Bound(Field::Flags)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    const ALL: u64 = (1 << 41) - 1;

    fn user(id: u32) -> Creds {
        let ids = Ids { real: id, effective: id, saved: id, fs: id };
        let permitted = if id == 0 { ALL } else { 0 };
        let caps = Caps { permitted, effective: permitted, bounding: ALL, ..Caps::default() };
        let groups = vec![id, 100];
        Creds {
            user: ids,
            group: ids,
            groups,
            caps,
            securebits: 0,
            dumpable: 1,
            no_new_privs: false,
        }
    }

    fn changed(change: impl Fn(&mut Creds)) -> Creds {
        let mut creds = user(1000);
        change(&mut creds);
        creds
    }

    #[test]
    fn credentials_that_a_user_can_obtain() {
        let had = user(1000);
        assert!(had.are_within(&had));
        assert!(changed(|c| c.caps.bounding = 0).are_within(&had));
        assert!(changed(|c| c.securebits = KEEP_CAPS).are_within(&had));
        assert!(changed(|c| c.dumpable = 0).are_within(&had));
    }

    #[test]
    fn credentials_that_need_an_exec() {
        let had = user(1000);
        let given: [&dyn Fn(&mut Creds); 10] = [
            &|c| c.user.effective = 0,
            &|c| c.user.saved = 0,
            &|c| c.user.fs = 0,
            &|c| c.group.effective = 42,
            &|c| c.group.fs = 42,
            &|c| c.groups.push(42),
            &|c| c.groups.clear(),
            &|c| c.caps.permitted = 1 << 13,
            &|c| c.caps.inheritable = 1 << 13,
            &|c| c.securebits = NOROOT,
        ];
        for (index, change) in given.iter().enumerate() {
            assert!(!changed(change).are_within(&had), "number {index}");
        }
        let less = changed(|c| c.caps.bounding = 1);
        assert!(!had.are_within(&less), "the bounding set only shrinks");
    }

    #[test]
    fn root_can_regain_anything_that_is_not_locked() {
        let root = user(0);
        assert!(user(1000).are_within(&root) && !root.are_within(&user(1000)));
        let mut poor = user(0);
        poor.caps.permitted = 0;
        poor.caps.effective = 0;
        assert!(root.are_within(&poor), "its next exec gives it back");
        poor.securebits = NOROOT | NOROOT << 1;
        assert!(!root.are_within(&poor));
        // One that gave its user up, but keeps the way back.
        let mut half = user(1000);
        half.user.saved = 0;
        assert!(half.are_within(&root) && root.are_within(&half));
    }
}
