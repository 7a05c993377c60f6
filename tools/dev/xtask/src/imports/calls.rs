//! Finds the functions that a C file defines for others, and the names that it uses.

/// The parts of `text` that are outside block comments.
fn code(text: &str) -> impl Iterator<Item = &str> {
    let mut parts = text.split("/*");
    parts.next().into_iter().chain(parts.map(|it| it.split_once("*/").map_or(it, |it| it.1)))
}

/// Every identifier outside comments. To take the address of a function counts as a call.
pub(super) fn names(text: &str) -> impl Iterator<Item = &str> {
    code(text).flat_map(|it| it.split(|c: char| !c.is_alphanumeric() && c != '_'))
}

/// The functions that are not static. In the kernel's style, the head of a function starts in the
/// first column, and its brace stands alone.
pub(super) fn definitions(text: &str) -> Vec<&str> {
    let (mut found, mut head) = (Vec::new(), "");
    for line in text.lines() {
        if line == "{" && !head.starts_with("static") {
            found.extend(head.split_once('(').and_then(|it| it.0.rsplit([' ', '*']).next()));
        } else if line.starts_with(|c: char| c.is_alphabetic()) {
            head = line;
        }
    }
    found
}
