//! Builds the C programs that scenarios run in the guests, including the memory tests, and the
//! plugin for QEMU.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::place;
use crate::process;

/// The programs that are also linked statically, as `NAME-static`.
const STATIC: &[&str] = &["family", "tight"];

/// Builds what has changed, and gives each program's name and path.
pub(crate) fn build() -> Result<Vec<(String, PathBuf)>> {
    let sources = place::repo().join("qemu-testbed/scenario/programs");
    let out = place::repo().join("target/programs");
    fs::create_dir_all(&out).with_context(|| format!("create {}", out.display()))?;
    let with_extension = |wanted: &str| -> Result<Vec<PathBuf>> {
        let paths = fs::read_dir(&sources)?.flatten().map(|entry| entry.path());
        Ok(paths.filter(|path| path.extension().is_some_and(|it| it == wanted)).collect())
    };
    let headers = with_extension("h")?;
    let mut programs = Vec::new();
    for source in with_extension("c")? {
        let name = source.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let mut variants = vec![(name.clone(), "-pthread")];
        if STATIC.contains(&name.as_str()) {
            variants.push((format!("{name}-static"), "-static"));
        }
        for (name, flag) in variants {
            let program = out.join(&name);
            if headers.iter().chain([&source]).any(|input| is_older(&program, input)) {
                let mut command = compiler()?;
                command.args([flag, "-s", "-o"]).arg(&program).arg(&source);
                process::output(command.arg("-lm"))?;
            }
            programs.push((name, program));
        }
    }
    programs.extend(memory_tests(&out)?);
    programs.sort();
    Ok(programs)
}

/// Builds the plugin that counts instructions, if it has changed.
pub(crate) fn counter_plugin() -> Result<PathBuf> {
    let source = place::repo().join("qemu-testbed/runner/plugin/count.c");
    let plugin = place::repo().join("target/count.so");
    if is_older(&plugin, &source) {
        let mut command = compiler()?;
        process::output(command.args(["-shared", "-pthread", "-o"]).arg(&plugin).arg(&source))?;
    }
    Ok(plugin)
}

/// The host's C compiler, as the environment names it.
pub(crate) fn compiler() -> Result<Command> {
    const HOST: &str = "x86_64-unknown-linux-gnu";
    let mut build = cc::Build::new();
    build.host(HOST).target(HOST).opt_level(2).cargo_metadata(false);
    build.warnings(true).extra_warnings(false).warnings_into_errors(true);
    Ok(build.try_get_compiler().context("find a C compiler")?.to_command())
}

fn memory_tests(out: &Path) -> Result<[(String, PathBuf); 2]> {
    let mut command = Command::new("make");
    command.arg("-s").arg("-C").arg(place::repo().join("kernel-mod/tests/memory"));
    process::output(command.arg(format!("OUT={}", out.display())))?;
    Ok(["memtest", "swaptest"].map(|name| (name.to_owned(), out.join(name))))
}

fn is_older(program: &Path, source: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|meta| meta.modified()).ok();
    match (modified(program), modified(source)) {
        (Some(program), Some(source)) => program < source,
        _ => true,
    }
}
