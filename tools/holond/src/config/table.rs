//! Reads TOML tables key by key, so that every error can be reported with its line number.

use super::fault::Faults;
use super::text;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use toml::de::{DeString, DeTable, DeValue, ValueDeserializer};
use toml::Spanned;

/// The text of the file, and the errors found in it so far.
pub(super) struct Source<'a> {
    text: &'a str,
    pub(super) faults: Faults,
    /// See [`super::lint`].
    pub(super) mistakes: Faults,
    /// The syntax errors, by line.
    torn: BTreeMap<usize, String>,
}

impl<'a> Source<'a> {
    /// Parses the text, and continues after syntax errors.
    pub(super) fn read(text: &'a str) -> (Self, Table<'a>) {
        let (table, errors) = DeTable::parse_recoverable(text);
        let mut source = Self {
            text,
            faults: Faults::default(),
            mistakes: Faults::default(),
            torn: BTreeMap::new(),
        };
        for error in errors {
            let line = source.line(error.span().map_or(0, |span| span.start));
            // Further errors in the same line are consequences of the first.
            source.torn.entry(line).or_insert_with(|| error.message().into());
        }
        (source, Table::new(String::new(), 0, table.into_inner()))
    }

    fn line(&self, offset: usize) -> usize {
        let before = self.text.as_bytes().get(..offset).unwrap_or_default();
        1 + before.iter().filter(|byte| **byte == b'\n').count()
    }

    /// Reports a missing entry, unless a syntax error may have hidden it.
    pub(super) fn missing(&mut self, line: usize, what: impl Into<String>) {
        if self.torn.is_empty() {
            self.faults.push(line, what);
        }
    }

    /// Like [`Self::missing`], for an error of the whole file that may be temporary.
    pub(super) fn missing_yet(&mut self, what: impl Into<String>) {
        if self.torn.is_empty() {
            self.faults.push_passing(0, what);
        }
    }

    /// All errors. An error about a line's value is more helpful than its syntax error, and
    /// replaces it.
    pub(super) fn into_faults(mut self) -> Faults {
        for (line, why) in self.torn {
            if !self.faults.has(line) {
                self.faults.push(line, why);
            }
        }
        self.faults
    }
}

/// A value and its line.
#[derive(Clone, Debug)]
pub(super) struct Lined<T> {
    pub(super) line: usize,
    pub(super) value: T,
}

/// The entries of a table that have not been consumed yet.
pub(super) struct Table<'a> {
    /// Its name in error messages.
    name: String,
    /// The line on which it starts.
    pub(super) line: usize,
    entries: Vec<(Spanned<DeString<'a>>, Spanned<DeValue<'a>>)>,
    known: Vec<&'static str>,
}

impl<'a> Table<'a> {
    fn new(name: String, line: usize, table: DeTable<'a>) -> Self {
        Self { name, line, entries: table.into_iter().collect(), known: Vec::new() }
    }

    /// Whether an entry is there.
    pub(super) fn has(&self, key: &str) -> bool {
        self.entries.iter().any(|(name, _)| name.as_ref().eq_ignore_ascii_case(key))
    }

    /// Consumes an entry. Keys are not case-sensitive.
    fn entry(&mut self, key: &'static str) -> Option<Spanned<DeValue<'a>>> {
        self.known.push(key);
        let is_it =
            |(name, _): &(Spanned<DeString<'_>>, _)| name.as_ref().eq_ignore_ascii_case(key);
        let index = self.entries.iter().position(is_it)?;
        Some(self.entries.remove(index).1)
    }

    /// Consumes a value, and reports an error if it has the wrong type. `wanted` describes the
    /// type.
    pub(super) fn value<T: DeserializeOwned>(
        &mut self,
        source: &mut Source<'_>,
        key: &'static str,
        wanted: &str,
    ) -> Option<Lined<T>> {
        let entry = self.entry(key)?;
        let line = source.line(entry.span().start);
        // Templates and spreadsheets put numbers into quotes.
        let unquoted = entry.get_ref().as_str().map(|text| text::trim(text).to_owned());
        let again = |text: String| T::deserialize(ValueDeserializer::parse(&text).ok()?).ok();
        let value = T::deserialize(ValueDeserializer::from(entry)).ok();
        let value = value.or_else(|| unquoted.and_then(again));
        if value.is_none() {
            source.faults.push(line, format!("{key} must be {wanted}"));
        }
        value.map(|value| Lined { line, value })
    }

    /// Consumes a string, and trims its whitespace.
    pub(super) fn text(
        &mut self,
        source: &mut Source<'_>,
        key: &'static str,
    ) -> Option<Lined<String>> {
        let Lined { line, value } = self.value::<String>(source, key, "a quoted string")?;
        Some(Lined { line, value: text::trim(&value).into() })
    }

    /// Consumes a string that must be one of `words`, ignoring case.
    pub(super) fn word<T: Copy>(
        &mut self,
        source: &mut Source<'_>,
        key: &'static str,
        words: &[(&str, T)],
    ) -> Option<T> {
        let Lined { line, value } = self.text(source, key)?;
        let found = words.iter().find(|(word, _)| value.eq_ignore_ascii_case(word));
        if found.is_none() {
            let all: Vec<String> = words.iter().map(|(word, _)| format!("\"{word}\"")).collect();
            source
                .faults
                .push(line, format!("{key} is \"{value}\", but must be {}", all.join(" or ")));
        }
        found.map(|(_, meaning)| *meaning)
    }

    /// Takes a table `[key]`; an empty one if there is none.
    pub(super) fn table(&mut self, source: &mut Source<'_>, key: &'static str) -> Table<'a> {
        let Some(entry) = self.entry(key) else {
            return Table::new(format!("[{key}]"), 0, DeTable::new());
        };
        let line = source.line(entry.span().start);
        let table = match entry.into_inner() {
            DeValue::Table(table) => table,
            _ => {
                source
                    .faults
                    .push(line, format!("{key} must be a table: write [{key}] above its lines"));
                DeTable::new()
            }
        };
        Table::new(format!("[{key}]"), line, table)
    }

    /// Takes all tables `[[key]]`.
    pub(super) fn tables(&mut self, source: &mut Source<'_>, key: &'static str) -> Vec<Table<'a>> {
        let Some(entry) = self.entry(key) else { return Vec::new() };
        let line = source.line(entry.span().start);
        let wrong = format!("each {key} must start with [[{key}]], in double brackets");
        let DeValue::Array(array) = entry.into_inner() else {
            source.faults.push(line, wrong);
            return Vec::new();
        };
        let mut tables = Vec::new();
        for item in array {
            let line = source.line(item.span().start);
            match item.into_inner() {
                DeValue::Table(table) => tables.push(Table::new(format!("[[{key}]]"), line, table)),
                _ => source.faults.push(line, wrong.clone()),
            }
        }
        tables
    }

    /// Reports each key that has not been consumed as unknown.
    pub(super) fn finish(self, source: &mut Source<'_>) {
        for (key, _) in self.entries {
            let line = source.line(key.span().start);
            let (key, known) = (key.into_inner(), self.known.join(", "));
            let place = if self.name.is_empty() { "this file" } else { &self.name };
            source
                .faults
                .push(line, format!("unknown key \"{key}\" in {place}: expected one of {known}"));
        }
    }
}
