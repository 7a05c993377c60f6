//! The text output of `mem status` and `blast`.

use crate::table::{lay_out, left, loose, render, right, size, Align, Column, Room};
use holon_api::rows::{Hurt, Impact, MemoryPeer, MemoryRow};
use std::collections::BTreeSet;

const NODES: &[Column<MemoryRow>] = &[
    left("NODE", |row| row.node.clone()),
    left("STATE", |row| state(row).into()),
    right("HOLD MAX", |row| size(row.lend_max_bytes)),
    right("HELD", |row| size(row.held_bytes)),
    right("SWAPPED", |row| size(row.swapped_bytes)),
    right("TO REPAIR", |row| size(row.to_repair_bytes)),
    right("EVICTED", |row| row.evicted_pages.to_string()),
    right("/S", |row| format!("{:.0}", row.evicted_per_second)),
    right("FETCHED", |row| row.fetched_pages.to_string()),
    right("/S", |row| format!("{:.0}", row.fetched_per_second)),
    right("READAHEAD", ahead),
    right("LOST", |row| row.lost_pages.to_string()),
    right("FAULTS/S", |row| format!("{:.1}", row.faults_per_second)),
    right("MEDIAN", |row| took(row, row.fault_median_us)),
    right("P99", |row| took(row, row.fault_p99_us)),
];

/// An owner's name, and what a holder has of it.
type Share = (String, MemoryPeer);

const SHARES: &[Column<Share>] = &[
    left("OWNER", |(owner, _)| owner.clone()),
    left("HOLDER", |(_, peer)| peer.node.clone()),
    left("STATE", |(_, peer)| peer.state.clone()),
    right("USED", |(_, peer)| size(peer.used_bytes)),
    right("LIMIT", |(_, peer)| size(peer.limit_bytes)),
    right("SPARE", |(_, peer)| size(peer.spare_bytes)),
];

const HURT: &[Column<Hurt>] = &[
    left("PROCESS", name),
    left("NODE", |hurt| hurt.node.clone()),
    left("WHY", cause),
    right("MEMORY", |hurt| if hurt.bytes == 0 { "-".into() } else { size(hurt.bytes) }),
    loose("COMMAND", |hurt| hurt.command.clone()),
];

/// `mem status`: one table of the nodes, one of who has what of whom, one of how long faults took.
pub(crate) fn status(rows: &[MemoryRow], room: Room) -> String {
    let tables = [render(NODES, rows, room), shared(rows, room), latencies(rows, room)];
    tables.into_iter().filter(|table| !table.is_empty()).collect::<Vec<_>>().join("\n")
}

fn state(row: &MemoryRow) -> &'static str {
    match (row.leaving, row.short) {
        (true, _) => "leaving",
        (false, true) => "low",
        (false, false) => "ok",
    }
}

fn took(row: &MemoryRow, us: f64) -> String {
    if row.faults == 0 {
        "-".into()
    } else {
        format!("{us:.0} us")
    }
}

/// Which part of what came back was there before anybody touched it.
fn ahead(row: &MemoryRow) -> String {
    match row.ahead_pages.saturating_mul(100).checked_div(row.fetched_pages) {
        Some(share) => format!("{share} %"),
        None => "-".into(),
    }
}

/// How many faults of whose processes took how long.
fn latencies(rows: &[MemoryRow], room: Room) -> String {
    let rows: Vec<_> = rows.iter().filter(|row| !row.fault_latencies.is_empty()).collect();
    let all = rows.iter().flat_map(|row| &row.fault_latencies);
    let bounds: BTreeSet<u64> = all.map(|some| some.below_ns).collect();
    if bounds.is_empty() {
        return String::new();
    }
    let mut heads = vec![("FAULT LATENCY", Align::Right)];
    heads.extend(rows.iter().map(|row| (row.node.as_str(), Align::Right)));
    let cells = |bound: &u64| {
        let of = |row: &&MemoryRow| {
            let found = row.fault_latencies.iter().find(|some| some.below_ns == *bound);
            found.map_or("-".into(), |some| some.count.to_string())
        };
        std::iter::once(span(*bound)).chain(rows.iter().map(of)).collect()
    };
    lay_out(&heads, bounds.iter().map(cells).collect(), room)
}

/// From half of these nanoseconds on and below them, for people.
fn span(ns: u64) -> String {
    match ns {
        u64::MAX => "more".into(),
        1_000_000.. => format!("{:.2} .. {:.2} ms", ns as f64 / 2e6, ns as f64 / 1e6),
        _ => format!("{:.1} .. {:.1} us", ns as f64 / 2e3, ns as f64 / 1e3),
    }
}

fn shared(rows: &[MemoryRow], room: Room) -> String {
    let mut shares: Vec<Share> = Vec::new();
    for row in rows {
        let peers = row.peers.iter().filter(|peer| peer.limit_bytes > 0 || peer.used_bytes > 0);
        shares.extend(peers.map(|peer| (row.node.clone(), peer.clone())));
    }
    if shares.is_empty() {
        return String::new();
    }
    render(SHARES, &shares, room)
}

fn cause(hurt: &Hurt) -> String {
    match hurt.why.as_str() {
        "body" => "runs there",
        "surrogate" => "surrogate there",
        "memory" => "memory there",
        other => other,
    }
    .into()
}

fn name(hurt: &Hurt) -> String {
    match (hurt.process, hurt.node_pid) {
        (Some(process), _) => process.to_string(),
        (None, Some(pid)) => format!("pid {pid}"),
        (None, None) => "-".into(),
    }
}

/// `blast`.
pub(crate) fn blast(blast: &Impact, room: Room) -> String {
    if blast.processes.is_empty() && blast.homes.is_empty() && blast.missing.is_empty() {
        return format!("a failure of {} would affect nothing\n", blast.node);
    }
    let mut out = format!("a failure of {} would affect:\n", blast.node);
    if !blast.processes.is_empty() {
        out += &render(HURT, &blast.processes, room);
    }
    for job in &blast.homes {
        out += &format!("job {} has its home there: {}\n", job.job, job.command);
    }
    for node in &blast.missing {
        out += &format!("! {node} did not respond, so its processes are not shown\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::rows::Latencies;
    use holon_api::ProcessId;

    #[test]
    fn who_has_what_of_whom() {
        let peer = |node: &str, used| MemoryPeer {
            node: node.into(),
            state: "up".into(),
            limit_bytes: used,
            used_bytes: used,
            ..MemoryPeer::default()
        };
        let row = MemoryRow {
            node: "node1".into(),
            swapped_bytes: 64 << 20,
            faults: 3,
            fault_median_us: 120.4,
            peers: vec![peer("node2", 64 << 20), peer("node3", 0)],
            ..MemoryRow::default()
        };
        let text = status(&[row], None);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].starts_with("NODE   STATE  HOLD MAX"), "{text}");
        assert!(lines[1].contains("64 MiB") && lines[1].contains("120 us"), "{text}");
        assert_eq!(lines[3], "OWNER  HOLDER  STATE    USED   LIMIT  SPARE");
        assert_eq!(lines[4], "node1  node2   up     64 MiB  64 MiB    0 B");
        assert_eq!(lines.len(), 5, "a node that has nothing is not told of");
    }

    #[test]
    fn how_long_faults_took() {
        let took = |below_ns, count| Latencies { below_ns, count };
        let row = |node: &str, fault_latencies| MemoryRow {
            node: node.into(),
            fault_latencies,
            ..MemoryRow::default()
        };
        let rows = [
            row("node1", vec![took(1 << 17, 8), took(1 << 21, 2)]),
            row("node2", vec![]),
            row("node3", vec![took(1 << 17, 1), took(u64::MAX, 4)]),
        ];
        assert_eq!(
            latencies(&rows, None),
            "   FAULT LATENCY  node1  node3\n\
             65.5 .. 131.1 us      8      1\n\
             \x201.05 .. 2.10 ms      2      -\n\
             \x20           more      -      4\n"
        );
        assert_eq!(latencies(&[], None), "");
    }

    #[test]
    fn what_came_before_it_was_touched() {
        let row = |ahead_pages, fetched_pages| MemoryRow {
            ahead_pages,
            fetched_pages,
            ..MemoryRow::default()
        };
        assert_eq!(ahead(&row(30, 40)), "75 %");
        assert_eq!(ahead(&row(0, 0)), "-");
    }

    #[test]
    fn who_would_be_hurt() {
        let mut it = Impact {
            api_version: "clusterctl/v1".into(),
            kind: "Blast".into(),
            node: "node2".into(),
            processes: vec![],
            homes: vec![],
            missing: vec![],
        };
        assert_eq!(blast(&it, None), "a failure of node2 would affect nothing\n");
        it.processes.push(Hurt {
            process: Some(ProcessId { job: 3, pid: 17 }),
            node: "node1".into(),
            node_pid: None,
            command: "sort".into(),
            why: "memory".into(),
            bytes: 12 << 20,
        });
        assert_eq!(
            blast(&it, None),
            "a failure of node2 would affect:\n\
             PROCESS  NODE   WHY           MEMORY  COMMAND\n\
             3.17     node1  memory there  12 MiB  sort\n"
        );
    }
}
