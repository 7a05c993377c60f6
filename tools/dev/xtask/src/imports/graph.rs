//! The import graph of one crate, or the call graph of the C shims. Modules are named by their path
//! below the root, as in `proc/dump`.

use std::collections::{BTreeMap, BTreeSet};

use super::calls;
use super::paths::{self, Path};
use crate::tree::File;

pub(super) struct Graph<'a> {
    pub(super) files: BTreeMap<&'a str, &'a File>,
    /// Pairs of a module and a module that it uses. A re-export counts as a use.
    pub(super) edges: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Graph<'a> {
    /// Reads the C files below `root`, except for the one that includes the others.
    pub(super) fn of_calls(files: &'a [File], root: &str) -> Self {
        let named = files.iter().filter_map(|file| {
            let name = file.path.strip_prefix(root)?.strip_suffix(".c")?;
            (name != "all").then_some((name, file))
        });
        let files: BTreeMap<_, _> = named.collect();
        let (mut owners, mut edges) = (BTreeMap::new(), BTreeSet::new());
        for (&name, &file) in &files {
            let functions = calls::definitions(file.text().unwrap_or_default());
            owners.extend(functions.into_iter().map(|function| (function, name)));
        }
        for (&from, &file) in &files {
            let used = calls::names(file.text().unwrap_or_default()).flat_map(|it| owners.get(it));
            edges.extend(used.filter(|to| **to != from).map(|to| (from, *to)));
        }
        Self { files, edges }
    }

    /// Reads the Rust files below `root`, except for crate roots and tests.
    pub(super) fn of_imports(files: &'a [File], root: &str) -> Self {
        let named = files.iter().filter_map(|file| {
            let name = file.path.strip_prefix(root)?.strip_suffix(".rs")?.trim_end_matches("/mod");
            let is_root = ["lib", "main"].contains(&name) || name.starts_with("bin/");
            (!is_root && !name.split('/').any(|it| it.ends_with("tests"))).then_some((name, file))
        });
        let mut graph = Self { files: named.collect(), edges: BTreeSet::new() };
        for (&from, file) in &graph.files {
            let code = file.text().and_then(|text| text.split("mod tests {").next());
            let paths = paths::find(code.unwrap_or_default());
            let used = graph.used_by(from, &paths).into_iter().filter(|to| *to != from);
            graph.edges.extend(used.map(|to| (from, to)));
        }
        graph
    }

    fn used_by(&self, from: &str, paths: &[Path<'_>]) -> Vec<&'a str> {
        let mut used: Vec<_> = paths.iter().filter_map(|path| self.resolve(from, path)).collect();
        // After `use crate::a`, the path `a::b::C` is a use of `a/b`.
        for imported in used.clone() {
            let below = paths.iter().filter(|path| imported.rsplit('/').next() == Some(path[0]));
            used.extend(below.filter_map(|path| self.resolve(imported, &path[1..])));
        }
        used
    }

    /// The innermost module that a path leads to from the module `from`.
    fn resolve(&self, from: &str, path: &[&str]) -> Option<&'a str> {
        let mut name: Vec<_> = from.split('/').collect();
        for &segment in path {
            match segment {
                "crate" => name.clear(),
                "self" => {}
                "super" => drop(name.pop()),
                _ => name.push(segment),
            }
        }
        let find = |len| self.files.get_key_value(name[..len].join("/").as_str());
        (1..=name.len()).rev().find_map(find).map(|(name, _)| *name)
    }

    /// The folder of a module. `a.rs` belongs to the folder `a`, if there is one.
    pub(super) fn folder(&self, name: &'a str) -> &'a str {
        let parent = |name: &'a str| name.rsplit_once('/').map_or("", |(parent, _)| parent);
        if self.files.keys().any(|other| parent(other) == name) {
            name
        } else {
            parent(name)
        }
    }

    /// The sets of modules that all use each other, directly or indirectly.
    pub(super) fn cycles(&self) -> BTreeSet<Vec<&'a str>> {
        let reach: BTreeMap<_, _> = self.files.keys().map(|&it| (it, self.reachable(it))).collect();
        let cycle =
            |name| reach[name].iter().copied().filter(|to| reach[to].contains(name)).collect();
        reach.keys().map(cycle).filter(|cycle: &Vec<_>| !cycle.is_empty()).collect()
    }

    fn reachable(&self, start: &'a str) -> BTreeSet<&'a str> {
        let (mut seen, mut todo) = (BTreeSet::new(), vec![start]);
        while let Some(name) = todo.pop() {
            let edges = self.edges.range((name, "")..).take_while(|(from, _)| *from == name);
            todo.extend(edges.map(|(_, to)| *to).filter(|to| seen.insert(*to)));
        }
        seen
    }
}
