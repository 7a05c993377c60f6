//! Removes control characters from output. Other users choose process names and cordon reasons, and
//! must not be able to send escape sequences to the reader's terminal.

use std::fmt::Write;

fn steers(c: char) -> bool {
    c.is_control() && c != '\n'
}

/// Lines for people, with a mark for each control character.
pub(crate) fn lines(text: &str) -> String {
    text.chars().map(|c| if steers(c) { char::REPLACEMENT_CHARACTER } else { c }).collect()
}

/// The same in one line.
pub(crate) fn cell(text: &str) -> String {
    lines(text).replace('\n', "\u{fffd}")
}

/// The same JSON, with all control characters escaped: JSON itself asks for some of them only.
pub(crate) fn json(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() {
            // Writing to a string can't fail.
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of one byte and of two, clears the screen in many terminals.
    const EVIL: &str = "a\x1b[2Jb\u{9b}2J\x7f\rc";

    #[test]
    fn nothing_steers_the_terminal() {
        assert_eq!(lines("3.2 x\n"), "3.2 x\n");
        assert!(!lines(EVIL).chars().any(char::is_control));
        let text = serde_json::to_string(EVIL).expect("JSON");
        assert!(text.contains('\u{9b}'), "JSON lets it be");
        let shown = json(&text);
        assert!(!shown.chars().any(char::is_control));
        assert_eq!(serde_json::from_str::<String>(&shown).expect("JSON"), EVIL);
    }
}
