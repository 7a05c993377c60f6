//! The patterns of `.holonignore`.
//!
//! They are not quite git's, so a parser of `.gitignore` would send files that users have listed:
//! a leading `./` anchors a pattern, and braces and backslashes are ordinary characters.

use std::path::Path;
use std::{fs, io};

use glob::{MatchOptions, Pattern};
use holon_filetree::names::{self, IGNORE_FILE};

use crate::error::{Context, Error, Result};

struct Rule {
    pattern: Pattern,
    is_exception: bool,
    is_anchored: bool,
    only_directories: bool,
}

#[derive(Default)]
pub(crate) struct Ignore(Vec<Rule>);

impl Ignore {
    pub(crate) fn load(dir: &Path) -> Result<Self> {
        let path = dir.join(IGNORE_FILE);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.context("read", &path)?,
        };
        let mut rules = Vec::new();
        for (index, line) in text.lines().map(str::trim_end).enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let body = line.strip_prefix('!').unwrap_or(line).trim_end_matches('/');
            let pattern = Pattern::new(body.trim_start_matches("./").trim_start_matches('/'));
            rules.push(Rule {
                pattern: pattern.map_err(|error| Error::Pattern(index + 1, error.msg))?,
                is_exception: line.starts_with('!'),
                is_anchored: body.contains('/'),
                only_directories: line.ends_with('/'),
            });
        }
        Ok(Self(rules))
    }

    /// Whether the entry itself is listed. The last matching rule decides.
    pub(crate) fn matches(&self, path: &[u8], is_directory: bool) -> bool {
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        let rule = self.0.iter().rfind(|rule| {
            let subject = if rule.is_anchored { path } else { names::split(path).1 };
            (is_directory || !rule.only_directories)
                && rule.pattern.matches_with(&String::from_utf8_lossy(subject), options)
        });
        rule.is_some_and(|rule| !rule.is_exception)
    }

    /// Returns the outermost directory above the entry that is listed, or else the entry if it is.
    pub(crate) fn covering<'p>(&self, path: &'p [u8], is_directory: bool) -> Option<&'p [u8]> {
        names::prefixes(path).find(|prefix| self.matches(prefix, is_directory || *prefix != path))
    }
}
