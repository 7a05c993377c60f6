//! Generates the pages in `docs/reference` from the definitions in the code.
//!
//! - `pages`: the text and tables of each page.
//! - `commands`: the synopsis of each command, from its argument parser.
//! - `knobs`: the writable sysctls in `/proc/sys/holon`, from the module's source.

mod commands;
mod knobs;
mod pages;

use std::path::Path;

use crate::Offence;

/// Writes all pages.
pub fn write(root: &Path) -> Result<(), String> {
    pages::all(root)?.into_iter().try_for_each(|(path, text)| {
        std::fs::write(root.join(&path), text).map_err(|error| format!("{path}: {error}"))
    })
}

/// Reports the first line of each page that differs from what the code defines.
pub fn check(root: &Path) -> Result<Vec<Offence>, String> {
    let mut offences = Vec::new();
    for (path, wanted) in pages::all(root)? {
        let found = std::fs::read_to_string(root.join(&path)).unwrap_or_default();
        if found != wanted {
            let same = found.lines().zip(wanted.lines()).take_while(|(a, b)| a == b).count();
            let what = "is out of date: run `cargo xtask docs`".to_string();
            offences.push(Offence { path, line: same + 1, what });
        }
    }
    Ok(offences)
}
