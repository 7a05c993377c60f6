//! The encoding of the records in a store: numbers in LEB128, and lists after their lengths.
//!
//! The user can write to these files, so decoding trusts nothing.

use crate::change::{Attributes, Problem};
use crate::fs::{Identity, Kind, Stat};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

/// The most elements of a list.
pub(crate) const LIST_LEN_MAX: usize = 4_000_000;
/// The most memory for all lists of a record. An element can be 50 times as large as its encoding.
const ROOM: usize = 1 << 30;

/// What remains to be decoded, and the memory that remains for it.
pub(crate) struct Input<'a> {
    bytes: &'a [u8],
    room: usize,
}

pub(crate) fn decode<T: Codec>(bytes: &[u8]) -> Option<T> {
    T::get(&mut Input { bytes, room: ROOM })
}

pub(crate) trait Codec: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn get(input: &mut Input<'_>) -> Option<Self>;
}

/// Encodes the fields of a structure in this order.
macro_rules! record {
    ($type:ty { $($field:ident),* }) => {
        impl $crate::codec::Codec for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::codec::Codec::put(&self.$field, out);)*
            }

            fn get(input: &mut $crate::codec::Input<'_>) -> Option<Self> {
                Some(Self { $($field: $crate::codec::Codec::get(input)?),* })
            }
        }
    };
}
pub(crate) use record;

/// Encodes a type as another.
macro_rules! via {
    ($type:ty, $other:ty, $put:expr, $get:expr) => {
        impl Codec for $type {
            fn put(&self, out: &mut Vec<u8>) {
                let convert: fn(&Self) -> $other = $put;
                convert(self).put(out);
            }

            fn get(input: &mut Input<'_>) -> Option<Self> {
                <$other>::get(input).and_then($get)
            }
        }
    };
}

impl Codec for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    fn get(input: &mut Input<'_>) -> Option<Self> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = input.bytes.split_off_first()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }
}

impl Codec for OsString {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend(self.as_bytes());
    }

    fn get(input: &mut Input<'_>) -> Option<Self> {
        let len = usize::get(input)?;
        Some(Self::from_vec(input.bytes.split_off(..len)?.to_vec()))
    }
}

impl<T: Codec> Codec for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|it| it.put(out));
    }

    fn get(input: &mut Input<'_>) -> Option<Self> {
        let len = usize::get(input).filter(|it| *it <= LIST_LEN_MAX)?;
        input.room = input.room.checked_sub(len * size_of::<T>())?;
        let mut all = Vec::with_capacity(len);
        for _ in 0..len {
            all.push(T::get(input)?);
        }
        Some(all)
    }
}

impl<T: Codec> Codec for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|it| it.put(out));
    }

    fn get(input: &mut Input<'_>) -> Option<Self> {
        Some(if bool::get(input)? { Some(T::get(input)?) } else { None })
    }
}

impl<A: Codec, B: Codec> Codec for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(input: &mut Input<'_>) -> Option<Self> {
        Some((A::get(input)?, B::get(input)?))
    }
}

via!(bool, u64, |it| u64::from(*it), |it| (it < 2).then_some(it == 1));
via!(u32, u64, |it| u64::from(*it), |it| it.try_into().ok());
via!(usize, u64, |it| *it as u64, |it| it.try_into().ok());
via!(i64, u64, |it| it.cast_unsigned(), |it| Some(it.cast_signed()));
via!(Vec<u8>, OsString, |it| OsString::from_vec(it.clone()), |it| Some(it.into_vec()));
via!(String, OsString, |it| it.into(), |it| it.into_string().ok());
via!(PathBuf, OsString, |it| it.into(), |it| Some(it.into()));
via!(
    Kind,
    (u32, u64),
    |it| match *it {
        Kind::File => (0, 0),
        Kind::Directory => (1, 0),
        Kind::Symlink => (2, 0),
        Kind::Special(kind, device) => (kind, device),
    },
    |it| Some(match it {
        (0, _) => Kind::File,
        (1, _) => Kind::Directory,
        (2, _) => Kind::Symlink,
        (kind, device) => Kind::Special(kind, device),
    })
);
via!(
    Problem,
    u32,
    |it| match *it {
        Problem::Conflict => 0,
        Problem::NotEmpty => 1,
        Problem::InUse => 2,
        Problem::Refused(errno) => errno.unsigned_abs() + 2,
    },
    |it| Some(match it {
        0 => Problem::Conflict,
        1 => Problem::NotEmpty,
        2 => Problem::InUse,
        _ => Problem::Refused(i16::try_from(it - 2).ok()?.into()),
    })
);

record!(Identity { number, born });
record!(Stat { identity, kind, mode, uid, gid, len, space, modified, changed });
record!(Attributes { mode, owner, accessed, modified, extended });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_lists_share_one_limit_on_memory() {
        let mut bytes = Vec::new();
        vec![vec![0_u64; 100]; 3].put(&mut bytes);
        let get = |room| Vec::<Vec<u64>>::get(&mut Input { bytes: &bytes, room });
        assert_eq!([get(3000).is_some(), get(2000).is_some()], [true, false]);
    }
}
