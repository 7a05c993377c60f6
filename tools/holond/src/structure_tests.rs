//! Checks the structure of this crate's source code.

use std::fs;
use std::path::{Path, PathBuf};

/// The path below `src` and the text of each source file.
pub(crate) fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut todo, mut files) = (vec![root.clone()], Vec::new());
    while let Some(path) = todo.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(path).expect("a directory");
            todo.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("readable");
            files.push((path.strip_prefix(&root).expect("below src").to_owned(), text));
        }
    }
    files
}

/// The top-level modules. Each may use only those after it.
const LAYERS: [&str; 23] = [
    "daemon",
    "api",
    "join",
    "metrics",
    "notify",
    "lifecycle",
    "sched",
    "relocate",
    "migrate",
    "attach",
    "swap",
    "trace",
    "job",
    "volume",
    "cluster",
    "rpc",
    "node",
    "init",
    "restore",
    "kernel",
    "wireguard",
    "config",
    "host",
];
/// The configuration contains WireGuard's key and network types, and `holond check` asks whether
/// the module is loaded.
const EXCEPTIONS: [(&str, &str); 2] = [("config", "wireguard"), ("config", "kernel")];

#[test]
fn imports_point_down() {
    let rank = |name: &str| LAYERS.iter().position(|layer| *layer == name);
    for (path, text) in sources() {
        let name = path.to_string_lossy();
        let from = name.split(['/', '.']).next().unwrap_or_default();
        if name.ends_with("tests.rs") || ["lib", "main", "bin"].contains(&from) {
            continue;
        }
        assert!(rank(from).is_some(), "{from} is missing from LAYERS");
        let code = text.split("mod tests {").next().unwrap_or_default();
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for rest in lines.flat_map(|line| line.split("crate::").skip(1)) {
            // `crate::{a, b}` names several modules.
            let separator = |c: char| !c.is_alphanumeric() && c != '_';
            let count = if rest.starts_with('{') { usize::MAX } else { 1 };
            for to in rest.split(separator).take(count).filter(|to| rank(to).is_some()) {
                let is_allowed = rank(to) >= rank(from) || EXCEPTIONS.contains(&(from, to));
                assert!(is_allowed, "{name} uses {to}, which is above it");
            }
        }
    }
}
