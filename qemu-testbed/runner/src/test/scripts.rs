//! Lints the repository's Python and shell scripts with ruff, mypy and shellcheck.
//!
//! Every script is checked, except for those listed in [`EXEMPT`].

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{ensure, Context, Result};

use crate::place::{self, Key};
use crate::process;
use crate::ui::Step;

/// Lists the scripts that are not linted, one path per line.
const EXEMPT: &str = ".ci/lint-exempt.txt";
/// The files that releases have stored, which must not change.
const SAMPLES: &str = "tools/holond/tests/released/";
/// Pins the versions of the Python tools, so that a new release cannot fail an unchanged tree.
const REQUIREMENTS: &str = ".ci/lint-requirements.txt";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    Python,
    Shell,
}

/// Runs all three tools.
pub(super) fn lint() -> Result<()> {
    let repo = place::repo();
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let files = process::output(Command::new("git").current_dir(&repo).args(list))?;
    let exempt = fs::read_to_string(repo.join(EXEMPT)).context(EXEMPT)?;
    let files = files.split_terminator('\0').filter(|path| !path.starts_with(SAMPLES));
    let scripts = select(&repo, files, &exempt)?;
    let written_in = |wanted| scripts.iter().filter(move |(_, language)| *language == wanted);
    let python: Vec<_> = written_in(Language::Python).map(|(path, _)| *path).collect();
    let shell: Vec<_> = written_in(Language::Shell).map(|(path, _)| *path).collect();

    let mut failed = Vec::new();
    let mut run = |program: &Path, args: &[&str], files: &[&str]| -> Result<()> {
        let status = Command::new(program).current_dir(&repo).args(args).args(files).status();
        if !status.with_context(|| format!("run {}", program.display()))?.success() {
            failed.push(program.file_name().unwrap_or_default().to_string_lossy().into_owned());
        }
        Ok(())
    };
    if !shell.is_empty() {
        run(Path::new("shellcheck"), &["--external-sources"], &shell)?;
    }
    if !python.is_empty() {
        let tools = python_tools()?;
        run(&tools.join("ruff"), &["check", "--quiet"], &python)?;
        // Scripts import their neighbours, and two directories may use the same module name.
        let mut by_directory: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for path in python {
            by_directory.entry(Path::new(path).parent()).or_default().push(path);
        }
        for files in by_directory.values() {
            run(&tools.join("mypy"), &["--config-file", ".ci/mypy.ini"], files)?;
        }
    }
    ensure!(failed.is_empty(), "{} reported the problems above", failed.join(", "));
    Ok(())
}

/// The scripts among `files` that are not exempt.
fn select<'a>(
    repo: &Path,
    files: impl Iterator<Item = &'a str>,
    exempt: &str,
) -> Result<Vec<(&'a str, Language)>> {
    let exempt: Vec<_> =
        exempt.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    // A new script under the name of a deleted one must not inherit its exemption.
    for path in &exempt {
        ensure!(repo.join(path).exists(), "{path} does not exist; remove it from {EXEMPT}");
    }
    let script = |path| Some((path, language(path, &fs::read(repo.join(path)).ok()?)?));
    Ok(files.filter(|path| !exempt.contains(path)).filter_map(script).collect())
}

/// Recognizes a script by its extension or its `#!` line.
fn language(path: &str, content: &[u8]) -> Option<Language> {
    let first = content.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let interpreter = std::str::from_utf8(first).ok().and_then(|line| line.strip_prefix("#!/"));
    let words = interpreter.unwrap_or_default().split([' ', '/']);
    let extension = Path::new(path).extension().and_then(|extension| extension.to_str());
    extension.into_iter().chain(words).find_map(|word| match word {
        "py" | "python" | "python3" => Some(Language::Python),
        "sh" | "bash" | "dash" => Some(Language::Shell),
        _ => None,
    })
}

/// The directory with ruff and mypy, a virtual environment in the cache.
pub(super) fn python_tools() -> Result<PathBuf> {
    let requirements = place::repo().join(REQUIREMENTS);
    let name = format!("linters-{}", Key::default().add(fs::read(&requirements)?).finish());
    let (dir, _lock) = (place::cache()?.join(&name), place::lock(&name)?);
    // A virtual environment cannot be renamed into place, so a file marks it as complete.
    let complete = dir.join("complete");
    if !complete.exists() {
        let step = Step::start("install ruff and mypy (once)");
        process::output(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&dir))?;
        let mut pip = Command::new(dir.join("bin/pip"));
        process::output(pip.args(["install", "--quiet", "--requirement"]).arg(&requirements))?;
        fs::write(complete, "")?;
        step.done();
    }
    Ok(dir.join("bin"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_recognized_by_extension_or_interpreter() {
        for (path, content, expected) in [
            ("a/b.py", "import os\n", Some(Language::Python)),
            ("tool", "#!/usr/bin/env python3\n", Some(Language::Python)),
            ("common.sh", "x=1\n", Some(Language::Shell)),
            ("holond.postinst", "#!/bin/sh -e\n", Some(Language::Shell)),
            ("init", "#!/bin/busybox sh\n", Some(Language::Shell)),
            ("rules", "#!/usr/bin/make -f\n", None),
            ("lib.rs", "#![no_std] // not sh\n", None),
        ] {
            assert_eq!(language(path, content.as_bytes()), expected, "{path}");
        }
    }

    #[test]
    fn only_listed_scripts_are_exempt_and_the_list_cannot_go_stale() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = ["old.sh", "new.sh", "notes.md"];
        for file in files {
            fs::write(dir.path().join(file), "").expect("written");
        }
        let with = |exempt| select(dir.path(), files.into_iter(), exempt);
        assert_eq!(with("# Why.\n\nold.sh\n").expect("selected"), [("new.sh", Language::Shell)]);
        assert!(with("old.sh\ngone.sh\n").is_err());
    }
}
