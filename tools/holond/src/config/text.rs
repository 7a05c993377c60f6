//! Decodes nodes.toml, tolerating the encodings, line endings and typographic characters that
//! editors and web pages introduce.

use super::fault::Faults;
use std::borrow::Cow;
use toml::de::DeTable;

const EMPTY: &str = "the file is empty, perhaps because of a power failure: restore it from a \
                     backup or, if it listed all nodes, from another node; otherwise remove this \
                     node from the cluster, run `holond reset`, and join again";

/// Refuses a file without content. Some file systems keep the length of a file whose data was lost,
/// and fill it with zeros. The error may pass, because the file may be being written.
pub(super) fn require_content(bytes: &[u8]) -> Result<(), Faults> {
    if bytes.iter().any(|byte| *byte != 0 && !byte.is_ascii_whitespace()) {
        return Ok(());
    }
    let mut faults = Faults::default();
    faults.push_passing(0, EMPTY);
    Err(faults)
}

pub(super) fn decode(bytes: &[u8]) -> Result<String, Faults> {
    holon_api::text::decode(bytes).map_err(|(line, why)| Faults::one(line, why))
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
