//! Lists the third-party code that is linked into each package, with its licences.
//!
//! The list comes from Cargo, so it cannot go stale. Cargo resolves features for the whole
//! workspace here, and may therefore name a few crates that a package does not contain.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{ensure, Context, Result};
use serde::Deserialize;

use crate::run;
use crate::source::Source;

/// The file next to `copyright` that has the crates' own licence files, unchanged.
const TEXTS: &str = "third-party-licenses";
/// How the names of licence files begin.
const FILE_NAMES: [&str; 6] = ["LICENSE", "LICENCE", "UNLICENSE", "COPYING", "COPYRIGHT", "NOTICE"];
/// The number of lines at the start of a crate's source that are searched for a notice.
const HEADER_LINES: usize = 10;

/// The output of `cargo metadata`.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Crate>,
    resolve: Resolve,
}

#[derive(Deserialize)]
struct Crate {
    id: String,
    name: String,
    version: String,
    /// `None` for Holon's own crates.
    source: Option<String>,
    license: Option<String>,
    authors: Vec<String>,
    manifest_path: PathBuf,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    pkg: String,
    dep_kinds: Vec<Kind>,
}

#[derive(Deserialize)]
struct Kind {
    /// `None` unless only tests or a build script need the dependency.
    kind: Option<String>,
}

/// Gives each package `debian/copyright` followed by its crates, and their licence files.
pub(crate) fn add(source: &mut Source, repo: &Path, debian: &Path) -> Result<()> {
    let own = fs::read_to_string(debian.join("copyright")).context("read debian/copyright")?;
    let (tools, module) = (Metadata::of(repo)?, Metadata::of(&repo.join("kernel-mod"))?);
    for (package, metadata, root) in [
        ("clusterctl", &tools, "clusterctl"),
        ("holond", &tools, "holond"),
        ("holon-dkms", &module, "holon"),
    ] {
        let mut copyright = own.clone();
        // Many crates have identical files.
        let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for linked in metadata.linked_into(root)? {
            let files = linked.licence_files()?;
            copyright += &linked.stanza(&files, package)?;
            for (name, text) in files {
                users.entry(text).or_default().push(format!("{}/{name}", linked.directory()));
            }
        }
        let section = |(text, names): (&String, &Vec<String>)| {
            format!("{}\n{}\n\n{}\n\n", "=".repeat(80), names.join("\n"), text.trim_end())
        };
        let texts = format!("doc/{package}/{TEXTS}");
        source.write(format!("debian/{package}.copyright"), copyright);
        source.write(format!("debian/{package}.docs"), format!("{texts}\n"));
        source.write(texts, users.iter().map(section).collect::<String>());
    }
    Ok(())
}

impl Metadata {
    fn of(workspace: &Path) -> Result<Self> {
        let mut cargo = Command::new("cargo");
        cargo.current_dir(workspace).args(["metadata", "--locked", "--format-version=1"]);
        let json = run::output(cargo.arg("--filter-platform=x86_64-unknown-linux-gnu"))?;
        serde_json::from_str(&json).context("read the output of `cargo metadata`")
    }

    /// The third-party crates that a crate depends on, except for those that only its build runs.
    fn linked_into(&self, root: &str) -> Result<Vec<&Crate>> {
        let root = self.packages.iter().find(|it| it.name == root && it.source.is_none());
        let mut pending = vec![&root.context("a packaged crate is not in the workspace")?.id];
        let is_macro = |id: &String| self.packages.iter().any(|it| it.id == *id && it.is_macro());
        let mut found = BTreeSet::new();
        while let Some(id) = pending.pop() {
            if is_macro(id) || !found.insert(id) {
                continue;
            }
            let all = self.resolve.nodes.iter().filter(|it| it.id == *id).flat_map(|it| &it.deps);
            let linked = all.filter(|it| it.dep_kinds.iter().any(|it| it.kind.is_none()));
            pending.extend(linked.map(|it| &it.pkg));
        }
        Ok(self
            .packages
            .iter()
            .filter(|it| it.source.is_some() && found.contains(&it.id))
            .collect())
    }
}

impl Crate {
    fn is_macro(&self) -> bool {
        self.targets.iter().flat_map(|it| &it.kind).any(|kind| kind == "proc-macro")
    }

    fn directory(&self) -> String {
        format!("crates/{}-{}", self.name, self.version)
    }

    /// The text of each licence file, by its name.
    fn licence_files(&self) -> Result<BTreeMap<String, String>> {
        let dir = self.manifest_path.with_file_name("");
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            let is_licence = FILE_NAMES.iter().any(|it| name.to_uppercase().starts_with(it));
            if is_licence && path.is_file() && !name.ends_with(".toml") {
                files.insert(name, String::from_utf8_lossy(&fs::read(path)?).into_owned());
            }
        }
        Ok(files)
    }

    /// Its paragraph in the machine-readable format of `debian/copyright`.
    fn stanza(&self, files: &BTreeMap<String, String>, package: &str) -> Result<String> {
        let Self { name, license, .. } = self;
        let licence = license.as_deref().with_context(|| format!("{name} declares no licence"))?;
        let licence = debian_syntax(licence);
        let text = if files.is_empty() {
            ensure!(
                licence.split(" or ").any(|it| it == "MIT"),
                "the crate {name} has no licence file, and debian/copyright lacks the text of \
                 {licence}"
            );
            "The crate has no licence file. It is used under the MIT licence above.".to_owned()
        } else {
            format!("Its licence files are in /usr/share/doc/{package}/{TEXTS}.gz.")
        };
        let (directory, holders) = (self.directory(), self.holders(files).join("\n "));
        Ok(format!("\nFiles: {directory}/*\nCopyright: {holders}\nLicense: {licence}\n {text}\n"))
    }

    /// The notices in its licence files and at the start of its source, or else its authors.
    fn holders(&self, files: &BTreeMap<String, String>) -> Vec<String> {
        let source = fs::read_to_string(self.manifest_path.with_file_name("src/lib.rs"));
        let source = source.unwrap_or_default();
        let lines = files.values().flat_map(|text| text.lines());
        let lines = lines.chain(source.lines().take(HEADER_LINES));
        let notices: BTreeSet<_> = lines.filter_map(notice).collect();
        match (notices.is_empty(), self.authors.is_empty()) {
            (false, _) => notices.into_iter().map(str::to_owned).collect(),
            (true, false) => self.authors.clone(),
            (true, true) => vec![format!("The authors of {}", self.name)],
        }
    }
}

/// The years and the holder, if the line is a copyright notice.
fn notice(line: &str) -> Option<&str> {
    let rest = line.trim_start_matches([' ', '\t', '/', '!']).strip_prefix("Copyright ")?.trim();
    let holder = ["(c)", "(C)", "©"].iter().find_map(|sign| rest.strip_prefix(sign));
    let holder = holder.or(rest.starts_with(|it: char| it.is_ascii_digit()).then_some(rest))?;
    // The GPL has a notice for its own text, and licences show how to write one.
    let is_other =
        ["Free Software Foundation", "<year>", "YEAR"].iter().any(|it| holder.contains(it));
    (!is_other && holder.contains(char::is_alphabetic)).then_some(holder.trim())
}

/// Converts an SPDX expression, or Cargo's older list with slashes.
fn debian_syntax(licence: &str) -> String {
    let licence = licence.replace(" / ", "/").replace('/', " OR ").replace(") AND ", ", and ");
    let licence = licence.replace(" WITH LLVM-exception", " with LLVM exception");
    licence.replace(" OR ", " or ").replace(" AND ", " and ").replace(['(', ')'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn licences_get_the_syntax_of_debian() {
        assert_eq!(debian_syntax("Apache-2.0/MIT"), "Apache-2.0 or MIT");
        let both = debian_syntax("(MIT OR Apache-2.0) AND Unicode-3.0");
        assert_eq!(both, "MIT or Apache-2.0, and Unicode-3.0");
    }

    #[test]
    fn templates_and_prose_are_not_notices() {
        assert_eq!(notice("// Copyright (C) 2018 Anna"), Some("2018 Anna"));
        assert_eq!(notice("Copyright 2020 Anna"), Some("2020 Anna"));
        assert_eq!(notice("Copyright (c)  YEAR  YOUR NAME."), None);
        assert_eq!(notice("Copyright (c) 2015"), None);
        assert_eq!(notice("   Copyright [yyyy] [name of copyright owner]"), None);
        assert_eq!(notice("Copyright in this project is retained by its contributors"), None);
    }
}
