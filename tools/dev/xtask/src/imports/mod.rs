//! Checks the layers inside the kernel module: imports point down, and no cycle crosses a folder.

mod graph;
mod order;
mod paths;
#[cfg(test)]
mod tests;

use graph::Graph;

use crate::tree::File;
use crate::Offence;

const ROOT: &str = "kernel-mod/src/";
const ORDER: &str = "tools/dev/xtask/src/imports/order.rs";

/// Checks the module's files among `files`.
pub fn check(files: &[File]) -> Vec<Offence> {
    check_against(files, order::LAYERS, order::EXCEPTIONS)
}

/// The import cycles that remain without the listed exceptions, largest first, one per line.
pub fn cycles(files: &[File]) -> String {
    let mut graph = Graph::new(files, ROOT);
    graph.edges.retain(|edge| !order::EXCEPTIONS.contains(edge));
    let mut cycles = Vec::from_iter(graph.cycles());
    cycles.sort_by_key(|cycle| std::cmp::Reverse(cycle.len()));
    let total = graph.files.len();
    cycles.iter().map(|it| format!("{} of {total} files: {}\n", it.len(), it.join(" "))).collect()
}

fn check_against<'a>(
    files: &'a [File],
    layers: &[(&str, &[&str])],
    exceptions: &[(&'a str, &'a str)],
) -> Vec<Offence> {
    let mut graph = Graph::new(files, ROOT);
    let mut offences = Vec::new();
    let mut push = |path: &str, what| offences.push(Offence { path: path.into(), line: 0, what });
    for (from, to) in exceptions.iter().filter(|edge| !graph.edges.remove(edge)) {
        push(ORDER, format!("{from} does not use {to}: remove the exception"));
    }
    for (folder, order) in layers {
        let rank = |name: &str| {
            let layer = name.strip_prefix(folder)?.split('/').next()?;
            order.iter().position(|it| *it == layer)
        };
        for name in graph.files.keys().filter(|it| it.starts_with(folder) && rank(it).is_none()) {
            push(ORDER, format!("{name} belongs to no layer: add one"));
        }
        // An import that points up is removed, so that it is not reported again as a cycle.
        graph.edges.retain(|(from, to)| {
            let points_up = rank(to).is_some() && rank(to) < rank(from);
            if points_up {
                push(&graph.files[from].path, format!("uses {to}, which is in a higher layer"));
            }
            !points_up
        });
    }
    for cycle in graph.cycles() {
        let edges = graph.edges.iter().filter(|(a, b)| cycle.contains(a) && cycle.contains(b));
        for (from, to) in edges.filter(|(from, to)| graph.folder(from) != graph.folder(to)) {
            push(&graph.files[from].path, format!("uses {to} in a cycle that crosses folders"));
        }
    }
    offences
}
