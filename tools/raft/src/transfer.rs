//! Cuts a snapshot into pieces, because the size of a message is limited.

use crate::format::{Snapshot, Vote};
use serde::{Deserialize, Serialize};

const PIECE_LEN: usize = if cfg!(test) { 64 } else { 256 << 10 };

/// A snapshot with only the part of its data that starts at `offset`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) vote: Vote,
    pub(crate) snapshot: Snapshot,
    offset: usize,
    pub(crate) is_last: bool,
}

pub(crate) fn cut(vote: Vote, mut whole: Snapshot) -> Vec<Piece> {
    let (data, mut pieces, mut offset) = (std::mem::take(&mut whole.data), Vec::new(), 0);
    while pieces.is_empty() || offset < data.len() {
        let end = (offset + PIECE_LEN..data.len()).find(|end| data.is_char_boundary(*end));
        let (end, mut snapshot) = (end.unwrap_or(data.len()), whole.clone());
        snapshot.data = data[offset..end].into();
        pieces.push(Piece { vote, snapshot, offset, is_last: end == data.len() });
        offset = end;
    }
    pieces
}

impl Piece {
    /// Joins it to what has arrived before. Returns `None` if it does not follow that.
    pub(crate) fn after(self, before: Option<Self>) -> Option<Self> {
        if self.offset == 0 {
            return Some(self);
        }
        let place = (self.vote, self.snapshot.at, self.offset);
        let mut all =
            before.filter(|it| (it.vote, it.snapshot.at, it.snapshot.data.len()) == place)?;
        all.snapshot.data.push_str(&self.snapshot.data);
        Some(Self { is_last: self.is_last, ..all })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    #[test]
    fn only_all_pieces_of_one_leader_make_a_snapshot() {
        let whole = Snapshot::new(&Default::default(), "€".repeat(50));
        let of = |term| cut(Vote { term, node: NodeId(0), is_elected: true }, whole.clone());
        let pieces = [of(1), of(2)].concat();
        let join = |order: &[usize]| {
            let all = order.iter().fold(None, |before, it| pieces[*it].clone().after(before));
            all.filter(|it| it.is_last).map(|it| it.snapshot)
        };
        assert_eq!(join(&[3, 0, 1, 2]), Some(whole));
        for order in [&[0, 1][..], &[0, 2], &[1, 2], &[0, 1, 1, 2], &[0, 4, 2]] {
            assert_eq!(join(order), None, "{order:?}");
        }
    }
}
