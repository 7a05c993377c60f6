//! `balance`: shows what the load balancers see, and pauses or resumes them.

use crate::args::{Args, BalanceCommand};
use crate::commands::{done, odd};
use crate::table::{left, loose, render, right, Column, Room};
use crate::{client, output};
use holon_api::request::{Reply, Request};
use holon_api::rows::{BalanceRow, DecisionRow};
use holon_api::ApiError;

const NODES: &[Column<BalanceRow>] = &[
    left("NODE", |row| row.node.clone()),
    right("CPUS", |row| row.cpus.to_string()),
    right("DEMAND", |row| format!("{:.1}", row.demand)),
    right("MEM-WAIT", |row| format!("{:.2}", row.memory_wait)),
    right("GUESTS", |row| row.guests.to_string()),
    right("MOVE-COST", |row| format!("{} ms", row.move_cost_ms)),
    loose("STATE", state),
];

fn state(row: &BalanceRow) -> String {
    let state = if row.paused { "paused" } else { "active" };
    match &row.refusal_text {
        Some(why) => format!("{state}, takes no guests: {why}"),
        None => state.into(),
    }
}

const DECISIONS: &[Column<(String, DecisionRow)>] = &[
    left("ID", |(_, row)| row.process.to_string()),
    left("NODE", |(node, _)| node.clone()),
    left("DECISION", |(_, row)| if row.moves { "moves" } else { "stays" }.into()),
    left("REASON", |(_, row)| row.label().into()),
    loose("DETAILS", |(_, row)| row.text.clone()),
];

pub(crate) fn run(args: &Args, command: Option<&BalanceCommand>) -> Result<(), ApiError> {
    if let Some(command) = command {
        let paused = matches!(command, BalanceCommand::Pause);
        return done(args, client::ask(args, &Request::BalancePause { paused })?);
    }
    match client::ask(args, &Request::Balance)? {
        Reply::Balance(list) => output::list(args, &list, tables),
        other => Err(odd(&other)),
    }
}

fn tables(rows: &[BalanceRow], room: Room) -> String {
    let decisions: Vec<_> = rows
        .iter()
        .flat_map(|row| row.decisions.iter().map(|it| (row.node.clone(), it.clone())))
        .collect();
    let nodes = render(NODES, rows, room);
    if decisions.is_empty() {
        nodes
    } else {
        nodes + "\n" + &render(DECISIONS, &decisions, room)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_says_why_it_takes_no_guests() {
        let row = BalanceRow { refusal_text: Some("it is in use".into()), ..BalanceRow::default() };
        let text = tables(&[row], None);
        assert!(text.ends_with("active, takes no guests: it is in use\n"), "{text}");
    }

    #[test]
    fn decisions_follow_the_nodes() {
        let idle = BalanceRow { node: "node1".into(), paused: true, ..BalanceRow::default() };
        let text = tables(std::slice::from_ref(&idle), None);
        assert!(text.lines().count() == 2 && text.ends_with("paused\n"), "{text}");
        let decision = |name: &str| DecisionRow { name: name.into(), ..DecisionRow::default() };
        let decisions = vec![decision("young"), decision("waiting")];
        let text = tables(&[BalanceRow { decisions, ..idle }], None);
        assert!(text.contains("node1  stays     young") && text.contains("pending"), "{text}");
    }
}
