//! `docs/reference/README.md`, made from the definitions in the code.
//!
//! - `commands`: command lines, as the programs parse them.
//! - `knobs`: what root may set below `/proc/sys/holon`, by the module's source.

mod commands;
mod knobs;

use std::collections::BTreeSet;
use std::path::Path;

use holon_api::EventKind;
use holon_cli::clusterctl;
use holon_packages::settings;
use sched_migrate::{Failure, Reason};

use crate::{tree, Offence};

const PATH: &str = "docs/reference/README.md";

const HEAD: &str = "\
# Reference

Made from the code by `cargo xtask docs`; `cargo xtask check` compares it.
";

/// Writes the page.
pub fn write(root: &Path) -> Result<(), String> {
    std::fs::write(root.join(PATH), page(root)?).map_err(|error| format!("{PATH}: {error}"))
}

/// Whether the page is what the code says.
pub fn check(root: &Path) -> Result<Vec<Offence>, String> {
    let there = std::fs::read_to_string(root.join(PATH)).unwrap_or_default();
    let wanted = page(root)?;
    if there == wanted {
        return Ok(Vec::new());
    }
    let same = there.lines().zip(wanted.lines()).take_while(|(a, b)| a == b).count();
    let what = "is not what the code says: run `cargo xtask docs`".to_string();
    Ok(vec![Offence { path: PATH.to_string(), line: same + 1, what }])
}

fn page(root: &Path) -> Result<String, String> {
    let mut page = HEAD.to_string();
    page += "\n## Commands\n\nEach takes `-o json` and `--help`; manual pages have the rest.\n\n";
    page += &table(["command", "what it does"], commands::of(clusterctl::command()));
    page += "\nFor root, on a node:\n\n";
    page += &table(["command", "what it does"], commands::of(holon_cli::holond::command()));

    page += "\n## Exit codes of clusterctl\n\n";
    page += &table(["code", "meaning"], clusterctl::exit_codes());

    page += "\n## Events\n\n";
    let events = EventKind::ALL.iter().map(|kind| (code(kind.name()), kind.text().to_string()));
    page += &table(["`type`", "what happened"], events);

    page +=
        "\n## Why a process can't move\n\n`clusterctl explain` says what helps. Scripts know a \
             reason by its code, which never changes.\n\n";
    let name = |reason: Reason| code(&format!("{} {}", reason.code(), reason.name()));
    let reasons = Reason::all().map(|reason| (name(reason), reason.why().to_string()));
    page += &table(["reason", "why"], reasons);

    page += "\n## Why a move failed\n\n";
    page += &table(["failure", "why"], failures());

    page += "\n## nodes.toml\n";
    for settings::Table { head, text, keys } in settings::tables() {
        page += &format!("\n{}\n\n", format!("`{head}` {text}").trim_end());
        let rows =
            keys.into_iter().map(|key| (format!("`{} = {}`", key.name, key.value), key.text));
        page += &table(["key", "meaning"], rows);
    }

    page += "\n## /proc/sys/holon\n\nWhat root may set; other files there are to be read. \
             `lodge/` and `memory/` are former names of `swap/` and `postcopy/`.\n\n";
    let knobs = knobs::find(&tree::files(root)?)?;
    page += &table(["file", "meaning"], knobs.into_iter().map(|(file, text)| (code(&file), text)));
    Ok(page)
}

/// Each failure once, by the numbers that they have on the wire.
fn failures() -> impl Iterator<Item = (String, String)> {
    let mut names = BTreeSet::new();
    let all = (1..=u16::MAX).map(Failure::from_number);
    all.filter(move |failure| names.insert(failure.name())).map(|failure| {
        let text = failure.to_string();
        // What a certain one adds.
        let text = text.split(": errno").next().unwrap_or_default().to_string();
        (code(failure.name()), text)
    })
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

fn table(heads: [&str; 2], rows: impl IntoIterator<Item = (String, String)>) -> String {
    let mut table = format!("| {} | {} |\n|---|---|\n", heads[0], heads[1]);
    for (name, text) in rows {
        table += &format!("| {} | {} |\n", name.replace('|', "\\|"), text.replace('|', "\\|"));
    }
    table
}
