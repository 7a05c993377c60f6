//! `store list`.

use super::failure::{Failure, Result};
use super::remote::{self, Remote};
use super::wire::{CopyRow, LenderRow, Listing, Request};
use crate::args::store::Place;
use crate::args::Args;
use crate::output;
use crate::table::{left, render, right, size, Column};
use crate::terminal::room;
use holon_api::rows::List;
use serde::Serialize;

const COPIES: &[Column<CopyRow>] = &[
    left("NAME", |row| row.name.clone()),
    right("SIZE", |row| size(row.bytes)),
    left("STORED", |row| row.stored.clone()),
];

const LENDERS: &[Column<LenderRow>] = &[
    left("PLACE", |row| Place::Lender(row.name.clone()).to_string()),
    left("STATE", |row| String::from(if row.connected { "connected" } else { "away" })),
];

/// Longer cells are refused, because the table pads every row to the longest one.
const CELL_LEN_MAX: usize = 255;

#[derive(Serialize)]
struct Copies {
    #[serde(flatten)]
    list: List<CopyRow>,
    free_bytes: u64,
}

pub(super) fn copies(args: &Args, place: &Place) -> Result<()> {
    let Listing { copies, free_bytes } = Remote::open(place)?.ask(Request::List)?;
    check(copies.iter().flat_map(|row| [&row.name, &row.stored]))?;
    let copies = Copies { list: List::new("CopyList", copies), free_bytes };
    Ok(output::outcome(args, &copies, |it| {
        format!("{}{} free\n", render(COPIES, &it.list.items, room()), size(free_bytes))
    })?)
}

pub(super) fn lenders(args: &Args) -> Result<()> {
    let list = List::new("LenderList", remote::lenders()?);
    check(list.items.iter().map(|row| &row.name))?;
    Ok(output::list(args, &list, |rows, room| render(LENDERS, rows, room))?)
}

fn check<'a>(mut cells: impl Iterator<Item = &'a String>) -> Result<()> {
    cells.all(|cell| cell.len() <= CELL_LEN_MAX).then_some(()).ok_or(Failure::Protocol)
}
