//! The tables of `files list`.

use crate::table::{left, loose, render, right, size, Column, Room};
use holon_api::files::{KeptEntry, KeptRow};
use holon_filetree::Retention;

const KEPT: &[Column<KeptRow>] = &[
    left("ID", |row| row.id.clone()),
    left("KIND", |row| row.kind.clone()),
    left("NODE", |row| row.node.clone()),
    right("SIZE", |row| row.bytes.map_or("-".into(), size)),
    left("UNTIL", |row| row.expires.as_deref().map_or("freed".into(), minute)),
    loose("DIRECTORY", |row| row.directories.join(",")),
    loose("NOTE", |row| row.note.clone()),
];

const ENTRIES: &[Column<KeptEntry>] = &[
    right("SIZE", |row| size(row.bytes)),
    left("MODIFIED", |row| minute(&row.modified)),
    left("PATH", |row| row.path.clone()),
];

/// Shortens a time in RFC 3339.
fn minute(time: &str) -> String {
    time.get(..16).map_or(time.into(), |it| format!("{it}Z"))
}

pub(super) fn kept(rows: &[KeptRow], room: Room) -> String {
    render(KEPT, rows, room)
}

pub(super) fn entries(rows: &[KeptEntry], room: Room) -> String {
    render(ENTRIES, rows, room)
}

/// Says when items are deleted before their time.
pub(super) fn limit(rows: &[KeptRow]) -> Option<String> {
    let limit = size(rows.iter().filter_map(|row| row.limit_bytes).min()?);
    let hours = Retention::DEFAULT.promised.as_secs() / 3600;
    Some(format!(
        "if your versions on one machine exceed {limit}, the oldest are deleted earlier, but none \
         within {hours} hours"
    ))
}
