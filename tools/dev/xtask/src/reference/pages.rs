//! The text and tables of the reference pages.

use std::collections::BTreeSet;
use std::path::Path;

use holon_api::options::{RunOption, EXCLUDED, IMPLIED};
use holon_api::EventKind;
use holon_cli::clusterctl;
use holon_packages::settings;
use sched_migrate::{Failure, Reason};

use super::{commands, knobs};
use crate::tree;

const GENERATED: &str = "<!-- Generated from the source by `cargo xtask docs`. Do not edit. -->";

const INDEX: &str = "\
These pages are generated from the source code, and `cargo xtask check` verifies that they are
up to date. The manual pages `clusterctl`, `holond` and `nodes.toml` describe every option.
";

const INDEX_END: &str = "\
The other pages of the reference are in the [index of the manual](../README.md).
";

const COMMANDS: &str = "\
## clusterctl

These commands work on any node; [security](security.md) describes who may use them.
Each accepts `--help`, and `-o json` for output that scripts can parse. The help leaves out a few
rare spellings, and `undrain` is another name for `uncordon`.
";

const COMBINATIONS: &str = "\
## Combinations of the options of run

A *service* is a job with `--file`, `--restart always` or `--restart on-failure`. Only it accepts
the options from `--weight` to `--no-wait` above. An exclusion also applies to the options
that imply one of its two, but those of `--balance` and `--via` do not apply to a service.
A refused combination gives status 2 or 125.
";

const EVENTS: &str = "\
`clusterctl events` lists recent events, and `clusterctl events -w` follows new ones. With
`-o json`, the field `type` holds the name from the first column.
";

const REASONS: &str = "\
## Why a process cannot move

Holon checks for these conditions before it disturbs a process. `clusterctl explain JOB.PID`
reports those that apply, with the affected object and a remedy. Reason codes never change, so
scripts can rely on them.
";

const FAILURES: &str = "\
## Why a move failed

A move that has started can still fail. `clusterctl migrate` and the event `migrate-failed`
report one of these names.
";

const NODES_TOML: &str = "\
`/etc/holon/nodes.toml` must have the same settings on every node. After `clusterctl init` or
`join`, it has only its own `[[node]]`. `holond check` validates it. The
[administration guide](../guide/admin.md#change-nodestoml) explains how to apply a change.
";

const SYSCTL: &str = "\
Root can write to these files in `/proc/sys/holon`. A value lasts until the module is unloaded;
to make it permanent, use [nodes.toml](nodes-toml.md) if it has a key for it. Times are multiplied
by `timescale`. All other files in the directory are read-only status and counters.

`postcopy/` concerns [the memory that follows a moved process](../internals/remote-memory.md),
`swap/` concerns [pages that are evicted to other nodes](../internals/remote-memory.md), and
`tree/` concerns [holonfs](../internals/holonfs.md).
";

/// The path of each page, relative to the top of the repository, and its text.
pub(super) fn all(root: &Path) -> Result<Vec<(String, String)>, String> {
    let pages = [
        ("commands", "Commands and exit codes", command_page()),
        ("events", "Events", event_page()),
        ("reasons", "Reasons and failures", reason_page()),
        ("nodes-toml", "nodes.toml", settings_page()),
        ("sysctl", "Sysctls", sysctl_page(root)?),
    ];
    let list: Vec<_> =
        pages.iter().map(|(name, title, _)| format!("- [{title}]({name}.md)\n")).collect();
    let index = ("README", "Reference", format!("{INDEX}\n{}\n{INDEX_END}", list.concat()));
    let page = |(name, title, body)| {
        (format!("docs/reference/{name}.md"), format!("{GENERATED}\n\n# {title}\n\n{body}"))
    };
    Ok(pages.into_iter().chain([index]).map(page).collect())
}

fn command_page() -> String {
    let heads = ["command", "description"];
    [
        COMMANDS,
        &table(heads, commands::of(clusterctl::command())),
        COMBINATIONS,
        &table(["option", "implies"], IMPLIED.map(|(one, other)| [option(one), option(other)])),
        &table(
            ["option", "excludes", "reason"],
            EXCLUDED.map(|(one, other, why)| [option(one), option(other), why.into()]),
        ),
        "## holond\n\nRun these commands as root. They act on the local node.\n",
        &table(heads, commands::of(holon_cli::holond::command())),
        "## Exit codes of clusterctl\n",
        &table(["code", "meaning"], clusterctl::exit_codes().into_iter().map(Into::into)),
    ]
    .join("\n")
}

fn option(option: RunOption) -> String {
    Some(option.name()).filter(|it| it.starts_with('-')).map_or(option.name().into(), code)
}

fn event_page() -> String {
    let rows = EventKind::ALL.iter().map(|kind| [code(kind.name()), kind.text().to_string()]);
    [EVENTS, &table(["event", "meaning"], rows)].join("\n")
}

fn reason_page() -> String {
    let reasons = Reason::all().map(|reason| {
        let name = code(&format!("{} {}", reason.code(), reason.name()));
        [name, reason.why().to_string()]
    });
    [
        REASONS,
        &table(["reason", "cause"], reasons),
        FAILURES,
        &table(["failure", "cause"], failures()),
    ]
    .join("\n")
}

/// Each kind of failure once, in the order of its number on the wire.
fn failures() -> impl Iterator<Item = [String; 2]> {
    let mut names = BTreeSet::new();
    let all = (1..=u16::MAX).map(Failure::from_number);
    all.filter(move |failure| names.insert(failure.name()))
        .map(|failure| [code(failure.name()), failure.summary().to_string()])
}

fn settings_page() -> String {
    let mut parts = vec![NODES_TOML.to_string()];
    for settings::Table { head, text, keys } in settings::tables() {
        parts.push(format!("## `{head}`\n"));
        if !text.is_empty() {
            parts.push(format!("{text}\n"));
        }
        let rows =
            keys.into_iter().map(|key| [format!("`{} = {}`", key.name, key.value), key.text]);
        parts.push(table(["key", "meaning"], rows));
    }
    parts.join("\n")
}

fn sysctl_page(root: &Path) -> Result<String, String> {
    let knobs = knobs::find(&tree::files(root)?)?;
    let rows = knobs.into_iter().map(|(file, text)| [code(&file), text]);
    Ok([SYSCTL, &table(["file", "meaning"], rows)].join("\n"))
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

fn table<const N: usize>(heads: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = format!("| {} |\n|{}\n", heads.join(" | "), "---|".repeat(N));
    for row in rows {
        table += &format!("| {} |\n", row.map(|cell| cell.replace('|', "\\|")).join(" | "));
    }
    table
}
