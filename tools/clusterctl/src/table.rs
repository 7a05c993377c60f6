//! Lays out text tables to fit a terminal.

use crate::plain;
use unicode_width::UnicodeWidthChar;

/// A terminal's width; none where nothing is cut.
pub(crate) type Room = Option<usize>;

/// What is between two columns, and what a loose one keeps; then the same in a narrow terminal.
const WIDE: (usize, usize) = (2, 10);
const NARROW: (usize, usize) = (1, 6);
/// Stands for what is left out.
const CUT: char = '…';

/// How a column's cells are set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    /// Names and words.
    Left,
    /// Numbers.
    Right,
    /// Texts of any length, which are cut where a terminal is narrow.
    Loose,
}

/// A column of a table of `R`s.
pub(crate) struct Column<R> {
    pub(crate) head: &'static str,
    align: Align,
    cell: fn(&R) -> String,
}

/// A column of names or words.
pub(crate) const fn left<R>(head: &'static str, cell: fn(&R) -> String) -> Column<R> {
    Column { head, align: Align::Left, cell }
}

/// A column of numbers.
pub(crate) const fn right<R>(head: &'static str, cell: fn(&R) -> String) -> Column<R> {
    Column { head, align: Align::Right, cell }
}

/// A column of texts of any length.
pub(crate) const fn loose<R>(head: &'static str, cell: fn(&R) -> String) -> Column<R> {
    Column { head, align: Align::Loose, cell }
}

/// The table, with its heads.
pub(crate) fn render<'a, R: 'a>(
    columns: impl IntoIterator<Item = &'a Column<R>>,
    rows: &[R],
    room: Room,
) -> String {
    let columns = Vec::from_iter(columns);
    let heads: Vec<_> = columns.iter().map(|column| (column.head, column.align)).collect();
    let cells = |row| columns.iter().map(|column| (column.cell)(row)).collect();
    lay_out(&heads, rows.iter().map(cells).collect(), room)
}

/// The same of cells that are there already. Columns are as wide as their widest cell; the last one
/// is not filled up.
pub(crate) fn lay_out(heads: &[(&str, Align)], rows: Vec<Vec<String>>, room: Room) -> String {
    let names = heads.iter().map(|(name, _)| (*name).to_owned()).collect();
    let lines: Vec<Vec<String>> = std::iter::once(names)
        .chain(rows)
        .map(|row| row.iter().map(|cell| plain::cell(cell)).collect())
        .collect();
    let widest = |i: usize| lines.iter().map(|line| width(&line[i])).max().unwrap_or(0);
    let widths: Vec<usize> = (0..heads.len()).map(widest).collect();
    let (widths, gap) = fit(heads, widths, room);
    let mut out = String::new();
    for (number, line) in lines.iter().enumerate() {
        let cells = line.iter().zip(heads).zip(&widths);
        let cells = cells.map(|((cell, (_, align)), width)| set(cell, *align, *width));
        let mut text = cells.collect::<Vec<_>>().join(&" ".repeat(gap));
        if number == 0 && widths.len() < heads.len() {
            text.extend([' ', CUT]);
        }
        out += text.trim_end();
        out.push('\n');
    }
    out
}

/// How wide the columns are, and what is between them. Where they don't fit, loose ones are cut,
/// the last one first; then all move closer; then those at the right end are left out, for half a
/// number would be a wrong one.
fn fit(heads: &[(&str, Align)], widths: Vec<usize>, room: Room) -> (Vec<usize>, usize) {
    let total =
        |widths: &[usize], gap| widths.iter().sum::<usize>() + gap * widths.len().saturating_sub(1);
    let room = room.unwrap_or(usize::MAX);
    let mut narrow = Vec::new();
    for (gap, loose_min) in [WIDE, NARROW] {
        narrow.clone_from(&widths);
        for (i, (head, align)) in heads.iter().enumerate().rev() {
            let over = total(&narrow, gap).saturating_sub(room);
            if *align == Align::Loose && over > 0 {
                let least = width(head).max(loose_min).min(narrow[i]);
                narrow[i] = narrow[i].saturating_sub(over).max(least);
            }
        }
        if total(&narrow, gap) <= room {
            return (narrow, gap);
        }
    }
    let (gap, _) = NARROW;
    // The head line says that something is left out.
    let room = room.saturating_sub(2);
    while narrow.len() > 1 && total(&narrow, gap) > room {
        narrow.pop();
    }
    (narrow, gap)
}

/// One huge cell from an untrusted server must not make every row as long.
const PADDING_MAX: usize = 512;

/// A cell as wide as its column.
fn set(cell: &str, align: Align, column: usize) -> String {
    let Some(free) = column.checked_sub(width(cell)) else { return cut(cell, column) };
    let padding = " ".repeat(free.min(PADDING_MAX));
    match align {
        Align::Right => padding + cell,
        Align::Left | Align::Loose => cell.to_owned() + &padding,
    }
}

/// How many columns of a terminal a character takes.
fn columns(c: char) -> usize {
    c.width().unwrap_or(0)
}

fn width(text: &str) -> usize {
    text.chars().map(columns).sum()
}

/// The beginning of a text that is too wide, and a sign that it is one.
fn cut(text: &str, column: usize) -> String {
    let mut used = columns(CUT);
    let fits = |c: &char| {
        used += columns(*c);
        used <= column
    };
    let begin: String = text.chars().take_while(fits).collect();
    let padding = " ".repeat(column.saturating_sub(width(&begin) + columns(CUT)));
    format!("{begin}{CUT}{padding}")
}

/// A size with a unit that leaves at most four digits.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = bytes;
    let mut unit = 0;
    while value >= 10_240 && unit + 1 < UNITS.len() {
        value /= 1024;
        unit += 1;
    }
    format!("{value} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row = [&'static str; 3];

    const COLUMNS: &[Column<Row>] = &[
        left("ID", |row| row[0].into()),
        right("MEM", |row| row[1].into()),
        loose("COMMAND", |row| row[2].into()),
    ];

    #[test]
    fn columns_line_up() {
        let text = render(COLUMNS, &[["3.17", "4 KiB", "sh -c x"], ["3.2", "12 MiB", "é"]], None);
        assert_eq!(text, "ID       MEM  COMMAND\n3.17   4 KiB  sh -c x\n3.2   12 MiB  é\n");
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let rows = [["日本", "1", "ls"], ["abcd", "2", "ls"], ["e\u{301}", "3", "ls"]];
        let text = render(COLUMNS, &rows, None);
        assert_eq!(
            text,
            "ID    MEM  COMMAND\n日本    1  ls\nabcd    2  ls\ne\u{301}       3  ls\n"
        );
    }

    #[test]
    fn padding_is_bounded() {
        assert_eq!(set("", Align::Left, 1 << 20).len(), PADDING_MAX);
    }

    #[test]
    fn a_cell_is_one_line() {
        let text = render(COLUMNS, &[["1", "2", "sh -c a\nb"]], None);
        assert_eq!(text.lines().count(), 2, "{text}");
    }

    #[test]
    fn the_command_is_cut_first() {
        let rows = [["3.17", "4 KiB", "make -j6 all"], ["3.2", "12 MiB", "编译 编译 编译"]];
        let whole = render(COLUMNS, &rows, None);
        assert_eq!(render(COLUMNS, &rows, Some(28)), whole, "it fits");
        assert_eq!(
            render(COLUMNS, &rows, Some(25)),
            "ID       MEM  COMMAND\n3.17   4 KiB  make -j6 a…\n3.2   12 MiB  编译 编译 …\n"
        );
    }

    #[test]
    fn no_number_is_cut() {
        let columns: &[Column<Row>] = &[
            left("NODE", |row| row[0].into()),
            right("CPUS", |row| row[1].into()),
            right("JOBS", |row| row[2].into()),
        ];
        let rows = [["node1", "64", "1234"]];
        assert_eq!(render(columns, &rows, Some(17)), "NODE   CPUS  JOBS\nnode1    64  1234\n");
        assert_eq!(render(columns, &rows, Some(16)), "NODE  CPUS JOBS\nnode1   64 1234\n");
        assert_eq!(render(columns, &rows, Some(14)), "NODE  CPUS …\nnode1   64\n");
        assert_eq!(render(columns, &rows, Some(1)), "NODE  …\nnode1\n", "there is always one");
    }

    #[test]
    fn sizes() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(10_239), "10239 B");
        assert_eq!(size(10_240), "10 KiB");
        assert_eq!(size(200 << 20), "200 MiB");
        assert_eq!(size(u64::MAX), "16383 PiB");
    }
}
