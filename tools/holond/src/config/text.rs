//! Decodes nodes.toml, tolerating the encodings, line endings and typographic characters that
//! editors and web pages introduce.

use super::fault::Faults;
use std::borrow::Cow;
use toml::de::DeTable;

const UTF8_MARK: &[u8] = &[0xef, 0xbb, 0xbf];

/// Decodes UTF-8, or UTF-16 with a byte order mark, which Windows saves as "Unicode". Line endings
/// become line feeds.
pub(super) fn decode(bytes: &[u8]) -> Result<String, Faults> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes)?,
        _ => narrow(bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes))?,
    };
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn narrow(bytes: &[u8]) -> Result<String, Faults> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let good = &bytes[..error.valid_up_to()];
        let line = 1 + good.iter().filter(|byte| **byte == b'\n').count();
        Faults::one(line, "invalid UTF-8: save the file as UTF-8")
    })?;
    Ok(text.into())
}

fn wide(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Faults> {
    let units: Vec<u16> = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]])).collect();
    String::from_utf16(&units)
        .map_err(|_| Faults::one(1, "the file is neither UTF-8 nor UTF-16: save it as UTF-8"))
}

/// Returns valid TOML unchanged. Otherwise replaces the typographic spaces and quotation marks that
/// web pages and word processors introduce.
pub(super) fn straighten(text: &str) -> Cow<'_, str> {
    if DeTable::parse(text).is_ok() {
        return text.into();
    }
    let straight = |c: char| match c {
        '“' | '”' | '„' | '‟' | '″' => '"',
        '‘' | '’' | '‚' | '‛' => '\'',
        c if c.is_whitespace() && !c.is_ascii() => ' ',
        c => c,
    };
    text.chars().filter(|c| !is_invisible(*c)).map(straight).collect::<String>().into()
}

/// Trims whitespace and invisible characters from a value.
pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || is_invisible(c))
}

/// Whether a character only controls how text is broken or joined.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}
