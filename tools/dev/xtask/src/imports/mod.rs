//! Checks the layers inside the kernel module and `holond`: imports and calls point down.

mod calls;
mod graph;
mod order;
mod paths;
#[cfg(test)]
mod tests;

use graph::Graph;

use crate::tree::File;
use crate::Offence;

const ORDER: &str = "tools/dev/xtask/src/imports/order.rs";

/// The rules for the imports within one crate, or for the calls between the C shims.
struct Rules<'a> {
    root: &'a str,
    is_c: bool,
    /// Folders and their modules, separated by spaces. Each module may use only those after it, and
    /// those to which `+` joins it.
    layers: &'a [(&'a str, &'a str)],
    /// The imports that may point up.
    exceptions: &'a [(&'a str, &'a str)],
    /// Whether a cycle must stay in one folder. It cannot where subfolders use their parent's
    /// state.
    confines_cycles: bool,
    /// Folders, each with the most files that a cycle through it may have.
    cycle_limits: &'a [(&'a str, usize)],
}

impl Rules<'_> {
    fn graph<'a>(&self, files: &'a [File]) -> Graph<'a> {
        match self.is_c {
            true => Graph::of_calls(files, self.root),
            false => Graph::of_imports(files, self.root),
        }
    }
}

/// Checks the files of both crates and of the shims among `files`.
pub fn check(files: &[File]) -> Vec<Offence> {
    order::CRATES.iter().flat_map(|rules| check_against(files, rules)).collect()
}

/// The import cycles that remain without the listed exceptions, one per line, and in each crate the
/// largest first.
pub fn cycles(files: &[File]) -> String {
    let mut lines = String::new();
    for rules in order::CRATES {
        let mut graph = rules.graph(files);
        graph.edges.retain(|edge| !rules.exceptions.contains(edge));
        let mut cycles = Vec::from_iter(graph.cycles());
        cycles.sort_by_key(|cycle| std::cmp::Reverse(cycle.len()));
        let (total, root) = (graph.files.len(), rules.root);
        let line =
            |it: &Vec<_>| format!("{} of {total} files in {root}: {}\n", it.len(), it.join(" "));
        lines.extend(cycles.iter().map(line));
    }
    lines
}

fn check_against<'a>(files: &'a [File], rules: &Rules<'a>) -> Vec<Offence> {
    let Rules { layers, exceptions, confines_cycles, .. } = *rules;
    let mut graph = rules.graph(files);
    let mut offences = Vec::new();
    let mut push = |path: &str, what| offences.push(Offence { path: path.into(), line: 0, what });
    for (from, to) in exceptions.iter().filter(|edge| !graph.edges.remove(edge)) {
        push(ORDER, format!("{from} does not use {to}: remove the exception"));
    }
    for (folder, order) in layers {
        let rank = |name: &str| {
            let layer = name.strip_prefix(folder)?.split('/').next()?;
            order.split(' ').position(|it| it.split('+').any(|it| it == layer))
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
    let cycles = graph.cycles();
    for (folder, max) in rules.cycle_limits {
        let is_in_folder = |cycle: &&Vec<&str>| cycle.iter().any(|it| it.starts_with(folder));
        for cycle in cycles.iter().filter(is_in_folder).filter(|cycle| cycle.len() > *max) {
            push(ORDER, format!("more than {max} files form a cycle: {}", cycle.join(" ")));
        }
    }
    for cycle in cycles.iter().filter(|_| confines_cycles) {
        let edges = graph.edges.iter().filter(|(a, b)| cycle.contains(a) && cycle.contains(b));
        for (from, to) in edges.filter(|(from, to)| graph.folder(from) != graph.folder(to)) {
            push(&graph.files[from].path, format!("uses {to} in a cycle that crosses folders"));
        }
    }
    offences
}
