//! The layout of the job table's file, which is a journal and a JSON array at the same time.
//!
//! ```text
//! MARK                          opens the array
//! {record}CHECKSUM              a line for each record of the table
//! ,{record}CHECKSUM
//!         CHECKSUM              a line without records, which ends at a sector boundary
//!    ,{record},{record}CHECKSUM a line of whole sectors for each later write
//! BLANK BLANK BLANK …]          the room for further lines
//! ```
//!
//! All framing consists of white space, so that any JSON tool can read the file. Compact JSON
//! contains no tab, carriage return or newline, so a record cannot imitate it.
//!
//! A disk writes each sector entirely or not at all, in any order. An unfinished write is therefore
//! the last line, and has a sector that is still blank. Any other invalid line is damage.

use serde::Serialize;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

const MARK: &[u8] = b"\t[\n";
const BLANK: u8 = b'\r';
const SECTOR_LEN: usize = 512;
/// A space or a tab for each bit, and the newline.
const CHECKSUM_LEN: usize = 65;

/// The blank part of a file.
#[derive(Clone, Copy)]
pub(super) struct Room {
    pub(super) start: usize,
    len: usize,
    /// Whether the next record needs a comma.
    has_records: bool,
}

impl Room {
    /// The line to write at `start`, and the room that it leaves. `None` if it does not fit.
    pub(super) fn fill<T: Serialize>(
        self,
        records: impl Iterator<Item = T>,
    ) -> serde_json::Result<Option<(Vec<u8>, Self)>> {
        let (mut json, mut has_records) = (Vec::new(), self.has_records);
        for record in records {
            push(&mut json, &mut has_records, &record)?;
        }
        let mut line = padding(json.len());
        line.extend(json);
        line.extend(checksum(&line));
        let (start, len) = (self.start + line.len(), self.len.checked_sub(line.len()));
        Ok(len.map(|len| (line, Self { start, len, has_records })))
    }
}

/// A new file with `room_len` bytes of room, which must be whole sectors.
pub(super) fn file<T: Serialize>(
    records: impl Iterator<Item = T>,
    room_len: usize,
) -> serde_json::Result<(Vec<u8>, Room)> {
    let (mut text, mut has_records) = (MARK.to_vec(), false);
    for record in records {
        let start = text.len();
        push(&mut text, &mut has_records, &record)?;
        text.extend(checksum(&text[start..]));
    }
    let padding = padding(text.len());
    text.extend(&padding);
    text.extend(checksum(&padding));
    let start = text.len();
    text.resize(start + room_len, BLANK);
    text.push(b']');
    Ok((text, Room { start, len: room_len, has_records }))
}

fn push(
    text: &mut Vec<u8>,
    has_records: &mut bool,
    record: &impl Serialize,
) -> serde_json::Result<()> {
    if std::mem::replace(has_records, true) {
        text.push(b',');
    }
    serde_json::to_writer(text, record)
}

/// What extends `len` bytes and a checksum to whole sectors.
fn padding(len: usize) -> Vec<u8> {
    let len = len + CHECKSUM_LEN;
    vec![b' '; len.next_multiple_of(SECTOR_LEN) - len]
}

fn checksum(text: &[u8]) -> [u8; CHECKSUM_LEN] {
    let (hash, mut digits) = (xxh3_64(text), [b'\n'; CHECKSUM_LEN]);
    for (bit, digit) in digits.iter_mut().take(64).enumerate() {
        *digit = if (hash >> bit) & 1 == 0 { b' ' } else { b'\t' };
    }
    digits
}

/// What a file contains.
#[derive(Default)]
pub(super) struct Content {
    /// The records in the order in which they were written.
    pub(super) records: Vec<Value>,
    /// How many of the first ones may have had a newer version in a damaged line.
    pub(super) doubtful: usize,
    pub(super) is_damaged: bool,
}

/// Reads a file of this layout, or the plain array of an earlier release.
pub(super) fn read(bytes: &[u8]) -> Content {
    let Some(lines) = bytes.strip_prefix(MARK) else {
        let records = serde_json::from_slice::<Vec<Value>>(bytes).ok();
        let is_damaged = records.is_none();
        return Content { records: records.unwrap_or_default(), doubtful: 0, is_damaged };
    };
    let closed = lines.trim_ascii_end().strip_suffix(b"]");
    let (lines, mut content) = (closed.unwrap_or(lines), Content::default());
    let (mut position, mut valid_end, mut is_past_table) = (0, 0, false);
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        let follows_damage = position != valid_end;
        position += line.len();
        let Some(records) = records_in(line) else { continue };
        if follows_damage {
            (content.is_damaged, content.doubtful) = (true, content.records.len());
        }
        if records.is_empty() && !is_past_table {
            // Up to here, each job has one line.
            (is_past_table, content.doubtful) = (true, 0);
        }
        content.records.extend(records);
        valid_end = position;
    }
    if closed.is_none() || !is_past_table || !is_unfinished(&lines[valid_end..]) {
        (content.is_damaged, content.doubtful) = (true, content.records.len());
    }
    content
}

fn records_in(line: &[u8]) -> Option<Vec<Value>> {
    let (text, digits) = line.split_last_chunk::<CHECKSUM_LEN>()?;
    (*digits == checksum(text)).then(|| serde_json::from_slice(&as_array(text, b"]")).ok())?
}

fn as_array(text: &[u8], end: &[u8]) -> Vec<u8> {
    let text = text.trim_ascii_start();
    [b"[".as_slice(), text.strip_prefix(b",").unwrap_or(text), end].concat()
}

/// Whether what follows the last valid line is blank, or one line of which sectors are missing.
fn is_unfinished(tail: &[u8]) -> bool {
    let is_blank = |sector: &[u8]| sector.iter().all(|byte| *byte == BLANK);
    let Some(missing) = tail.chunks(SECTOR_LEN).position(is_blank) else { return tail.is_empty() };
    let (front, rest) = tail.split_at(missing * SECTOR_LEN);
    let is_cut_short =
        || serde_json::from_slice::<Value>(&as_array(front, b"")).is_err_and(|it| it.is_eof());
    // A whole line after the gap shows that the disk has lost the end of the previous one.
    let line = rest.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    let gap_end = line.chunks(SECTOR_LEN).rposition(is_blank).map_or(0, |it| (it + 1) * SECTOR_LEN);
    !front.iter().any(|byte| matches!(byte, b'\t' | b'\n'))
        && line.get(gap_end..).and_then(records_in).is_none()
        && rest.iter().filter(|byte| **byte == b'\n').count() <= 1
        && is_cut_short()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn record(job: u32, len: usize) -> Value {
        json!({"job": job, "list": ["ü\t\r\n\0", true, null, -1.5], "text": " ".repeat(len)})
    }

    /// A table of two records and two later lines, with the start of each of these and of the room.
    fn sample(len: usize) -> (Vec<u8>, [usize; 3]) {
        let (mut text, mut room) = file([record(1, 0), record(2, 0)].iter(), 4096).expect("JSON");
        let mut starts = [room.start; 3];
        for (job, start) in (3..).zip(&mut starts[1..]) {
            let records = [record(1, 0), record(job, len)];
            let (line, rest) = room.fill(records.iter()).expect("JSON").expect("it fits");
            text[room.start..rest.start].copy_from_slice(&line);
            (room, *start) = (rest, rest.start);
        }
        (text, starts)
    }

    fn summary(text: &[u8]) -> (usize, usize, bool) {
        let content = read(text);
        (content.records.len(), content.doubtful, content.is_damaged)
    }

    #[test]
    fn the_file_is_a_json_array() {
        let plain = |text: &[u8]| serde_json::from_slice::<Vec<Value>>(text).expect("an array");
        let (text, _) = sample(600);
        assert_eq!((plain(&text), summary(&text)), (read(&text).records, (6, 0, false)));

        let (mut text, room) = file(std::iter::empty::<Value>(), 512).expect("JSON");
        assert_eq!((plain(&text).len(), summary(&text)), (0, (0, 0, false)));
        let (line, rest) = room.fill([record(1, 0)].iter()).expect("JSON").expect("it fits");
        text[room.start..rest.start].copy_from_slice(&line);
        assert_eq!((plain(&text).len(), summary(&text)), (1, (1, 0, false)));
        assert!(rest.fill([record(1, 0)].iter()).expect("JSON").is_none());
    }

    #[test]
    fn a_power_cut_loses_only_the_unfinished_line() {
        // The lengths move a sector boundary through every byte of a record.
        for len in 0..1000 {
            let (text, [_, start, end]) = sample(len);
            for missing in 1..1 << ((end - start) / SECTOR_LEN) {
                let mut torn = text.clone();
                for (index, sector) in torn[start..end].chunks_mut(SECTOR_LEN).enumerate() {
                    if (missing >> index) & 1 == 1 {
                        sector.fill(BLANK);
                    }
                }
                assert_eq!(summary(&torn), (4, 0, false), "{len} bytes, sectors {missing:b}");
            }
        }
    }

    #[test]
    fn a_lost_write_before_the_last_line_is_damage() {
        for len in [0, 600] {
            let (text, [start, end, _]) = sample(len);
            for lost in (start..end).step_by(SECTOR_LEN) {
                let mut damaged = text.clone();
                damaged[lost..end].fill(BLANK);
                assert_eq!(summary(&damaged), (2, 2, true), "{len} bytes, from {lost} on");
            }
        }
    }

    #[test]
    fn damage_never_passes_for_an_unfinished_line() {
        let (text, [first, last, end]) = sample(600);
        for position in MARK.len()..end {
            for byte in [text[position] ^ 1, 0, b' ', BLANK, b'\n'] {
                let mut damaged = text.clone();
                damaged[position] = byte;
                assert_eq!(read(&damaged).is_damaged, damaged != text, "{byte} at {position}");
            }
        }
        for start in (0..end).step_by(SECTOR_LEN) {
            let mut damaged = text.clone();
            damaged[start..][..SECTOR_LEN].fill(0);
            assert!(read(&damaged).is_damaged && read(&text[..start]).is_damaged, "{start}");
        }
        let changed_at = |position: usize| {
            let mut damaged = text.clone();
            damaged[position] = b'?';
            summary(&damaged)
        };
        let found = [MARK.len(), first, last].map(changed_at);
        assert_eq!(found, [(5, 0, true), (4, 2, true), (4, 4, true)]);
    }
}
