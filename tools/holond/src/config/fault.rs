//! Errors in nodes.toml, with their line numbers.

use std::fmt;

/// One error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The line number, starting at 1, or 0 for the file as a whole.
    line: usize,
    what: String,
    /// The error may be temporary, such as a name that cannot be resolved yet.
    may_pass: bool,
}

/// All errors found in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    file: String,
    all: Vec<Fault>,
}

impl Faults {
    /// A list with a single error.
    pub(super) fn one(line: usize, what: impl Into<String>) -> Self {
        let mut faults = Self::default();
        faults.push(line, what);
        faults
    }

    /// Adds an error that only a change of the file can correct.
    pub(super) fn push(&mut self, line: usize, what: impl Into<String>) {
        self.all.push(Fault { line, what: what.into(), may_pass: false });
    }

    /// Adds an error that may be temporary.
    pub(super) fn push_passing(&mut self, line: usize, what: impl Into<String>) {
        self.all.push(Fault { line, what: what.into(), may_pass: true });
    }

    /// Whether something is wrong with a line.
    pub(super) fn has(&self, line: usize) -> bool {
        self.all.iter().any(|fault| fault.line == line)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether a retry with the same file may succeed.
    pub(super) fn may_pass(&self) -> bool {
        self.all.iter().all(|fault| fault.may_pass)
    }

    /// Sorts the errors by line, and sets the name of the file.
    pub(super) fn of_file(mut self, file: impl fmt::Display) -> Self {
        self.file = file.to_string();
        self.all.sort_by_key(|fault| (fault.line == 0, fault.line));
        self.all.dedup();
        self
    }

    /// One line for each error, in the format that compilers use.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> + '_ {
        self.all.iter().map(|Fault { line, what, .. }| match (self.file.as_str(), line) {
            ("", 0) => what.clone(),
            ("", line) => format!("line {line}: {what}"),
            (file, 0) => format!("{file}: {what}"),
            (file, line) => format!("{file}:{line}: {what}"),
        })
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().collect::<Vec<_>>().join("\n"))
    }
}

impl std::error::Error for Faults {}
