//! Puts the parent, group, session and terminal that a moved process has at home into the text of
//! its `stat` and `status` files.
//!
//! The restore makes a tree's root a child of the job's init, in the init's session and in a new
//! group. The root's surrogate still has the real ones. Groups and sessions that the tree has
//! created have the same IDs on every node.

use alloc::{collections::TryReserveError, vec::Vec};
use core::iter::successors;

use super::number;

/// The state, parent, group, session, terminal and foreground group in a `stat` file, and the rest.
type Fields<'a> = [&'a [u8]; 7];

/// The relatives of a surrogate, as they apply to one process of its tree.
#[derive(Debug)]
pub struct Relatives {
    parent: Decimal,
    group: Decimal,
    session: Decimal,
    terminal: [Decimal; 2],
    is_root: bool,
    substitute_group: Option<u32>,
}

impl Relatives {
    /// Takes the surrogate's parent, group, session, terminal and foreground group.
    /// `substitute_group` stands for its group on this node.
    pub fn new(surrogate: [i32; 5], is_root: bool, substitute_group: Option<u32>) -> Self {
        let [parent, group, session, terminal @ ..] = surrogate.map(Decimal::of);
        Self { parent, group, session, terminal, is_root, substitute_group }
    }

    /// Rewrites a `stat` or `status` file.
    ///
    /// # Errors
    /// There is no memory for the result.
    pub fn rewrite(&self, text: &[u8]) -> Result<Vec<u8>, TryReserveError> {
        let mut out = Vec::new();
        let mut put = |parts: &[&[u8]]| {
            let mut parts = parts.iter();
            parts.try_for_each(|it| out.try_reserve(it.len()).map(|()| out.extend_from_slice(it)))
        };
        if let Some((name, fields)) = split_stat(text) {
            put(&[name])?;
            self.stat(fields).iter().try_for_each(|field| put(&[b" ", field]))?;
            return Ok(out);
        }
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let mut parts = line.trim_ascii_end().splitn(2, |byte| *byte == b'\t');
            match (parts.next(), parts.next()) {
                (Some(b"PPid:"), Some(id)) => put(&[b"PPid:\t", self.parent(id), b"\n"]),
                (Some(b"NSpgid:"), Some(id)) => put(&[b"NSpgid:\t", self.group(id), b"\n"]),
                (Some(b"NSsid:"), Some(id)) => put(&[b"NSsid:\t", self.session(id), b"\n"]),
                _ => put(&[line]),
            }?;
        }
        Ok(out)
    }

    fn stat<'a>(&'a self, here: Fields<'a>) -> Fields<'a> {
        let [state, parent, group, session, terminal, foreground, rest] = here;
        let session = self.session(session);
        let [terminal, foreground] = match session == self.session.text() {
            true => self.terminal.each_ref().map(Decimal::text),
            false => [terminal, foreground],
        };
        [state, self.parent(parent), self.group(group), session, terminal, foreground, rest]
    }

    fn parent<'a>(&'a self, here: &'a [u8]) -> &'a [u8] {
        match self.is_root {
            true => self.parent.text(),
            false => here,
        }
    }

    fn group<'a>(&'a self, here: &'a [u8]) -> &'a [u8] {
        match number(here) {
            Some(group) if Some(group) == self.substitute_group => self.group.text(),
            _ => here,
        }
    }

    fn session<'a>(&'a self, here: &'a [u8]) -> &'a [u8] {
        match here {
            b"0" | b"1" => self.session.text(),
            _ => here,
        }
    }
}

/// The digits of a number, padded with spaces on the left.
#[derive(Debug)]
struct Decimal([u8; 11]);

impl Decimal {
    fn of(number: i32) -> Self {
        let rests = successors(Some(number.unsigned_abs()), |it| (*it > 9).then_some(it / 10));
        let digits = rests.filter_map(|it| u8::try_from(it % 10).ok()).map(|it| b'0' + it);
        let digits = digits.chain((number < 0).then_some(b'-'));
        let mut text = [b' '; 11];
        text.iter_mut().rev().zip(digits).for_each(|(place, digit)| *place = digit);
        Self(text)
    }

    fn text(&self) -> &[u8] {
        self.0.trim_ascii_start()
    }
}

/// Splits a `stat` file after the command's name, which may contain any character.
fn split_stat(text: &[u8]) -> Option<(&[u8], Fields<'_>)> {
    text.first().filter(|byte| byte.is_ascii_digit())?;
    let (name, rest) = text.split_at_checked(text.iter().rposition(|byte| *byte == b')')? + 1)?;
    let mut fields = Fields::default();
    let mut parts = rest.strip_prefix(b" ")?.splitn(fields.len(), |byte| *byte == b' ');
    for field in &mut fields {
        *field = parts.next()?;
    }
    Some((name, fields))
}
