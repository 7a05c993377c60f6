//! Arguments and environment strings: bytes that are mostly, but not always, UTF-8.

use serde::de::{value::MapAccessDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// One argument, as readable in JSON as it can be.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(untagged)]
pub enum Arg {
    /// The usual case.
    Text(String),
    /// Not UTF-8.
    Bytes {
        /// The bytes themselves.
        bytes: Vec<u8>,
    },
}

/// The derived code would buffer its input, at 32 bytes for each element of an array.
impl<'de> Deserialize<'de> for Arg {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ArgVisitor)
    }
}

struct ArgVisitor;

impl<'de> Visitor<'de> for ArgVisitor {
    type Value = Arg;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a string, or an object with its bytes")
    }

    fn visit_str<E>(self, text: &str) -> Result<Arg, E> {
        Ok(Arg::Text(text.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Arg, A::Error> {
        #[derive(Deserialize)]
        struct Raw {
            bytes: Vec<u8>,
        }
        Raw::deserialize(MapAccessDeserializer::new(map)).map(|Raw { bytes }| Arg::Bytes { bytes })
    }
}

impl Arg {
    /// The argument's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Bytes { bytes } => bytes,
        }
    }

    /// For showing to people.
    pub fn to_lossy(&self) -> String {
        String::from_utf8_lossy(self.as_bytes()).into_owned()
    }
}

impl Default for Arg {
    fn default() -> Self {
        Self::Text(String::new())
    }
}

impl From<&OsStr> for Arg {
    fn from(text: &OsStr) -> Self {
        match text.to_str() {
            Some(text) => Self::Text(text.to_owned()),
            None => Self::Bytes { bytes: text.as_bytes().to_vec() },
        }
    }
}

impl From<&str> for Arg {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<Arg> for OsString {
    fn from(arg: Arg) -> Self {
        match arg {
            Arg::Text(text) => text.into(),
            Arg::Bytes { bytes } => OsString::from_vec(bytes),
        }
    }
}

/// Longest command line that is kept and shown, in bytes.
pub const COMMAND_LEN_MAX: usize = 4096;

/// A command line for people: words with blanks or quotes in them are quoted, a long one is cut.
pub fn command_line(argv: &[Arg]) -> String {
    let words: Vec<String> = argv.iter().map(|arg| quoted(&arg.to_lossy())).collect();
    shortened(words.join(" "))
}

/// A text of at most [`COMMAND_LEN_MAX`] bytes; what was cut ends with `…`.
pub fn shortened(text: String) -> String {
    shortened_to(text, COMMAND_LEN_MAX)
}

/// The same with another bound.
pub fn shortened_to(mut text: String, len_max: usize) -> String {
    const MARK: char = '…';
    if text.len() > len_max {
        let end = len_max.saturating_sub(MARK.len_utf8());
        text.truncate((0..=end).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0));
        text.push(MARK);
    }
    text
}

fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,+@%".contains(c);
    if !word.is_empty() && word.chars().all(|c| plain(c) || !c.is_ascii() && !c.is_control()) {
        return word.to_owned();
    }
    let clean: String = word.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    format!("'{}'", clean.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_survive_json() {
        for raw in [&b"plain"[..], b"\xff\x00z"] {
            let arg = Arg::from(OsStr::from_bytes(raw));
            let json = serde_json::to_string(&arg).expect("encodes");
            let back: Arg = serde_json::from_str(&json).expect("decodes");
            assert_eq!(back.as_bytes(), raw);
        }
    }

    #[test]
    fn lines_are_quoted_where_needed() {
        let line = command_line(&["sh".into(), "-c".into(), "echo 'a b'\n".into(), "".into()]);
        assert_eq!(line, "sh -c 'echo '\\''a b'\\'' ' ''");
    }

    #[test]
    fn long_lines_are_cut_between_characters() {
        let long = "ж".repeat(5000);
        let cut = command_line(&[long.as_str().into()]);
        assert!(cut.len() <= COMMAND_LEN_MAX && cut.len() > COMMAND_LEN_MAX - 4);
        assert!(cut.ends_with("ж…"));
        assert_eq!(shortened("short".into()), "short");
        assert_eq!(shortened_to("abc".into(), 0), "…");
    }
}
