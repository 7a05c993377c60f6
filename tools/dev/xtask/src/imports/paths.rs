//! Finds the paths that a Rust source file names, in `use` trees and in expressions.

/// A path as its segments.
pub(super) type Path<'a> = Vec<&'a str>;

/// All paths with at least two segments. A tree such as `a::{b, c::d}` yields one path per leaf.
/// Comments are skipped, so that documentation may link to a higher layer.
pub(super) fn find(text: &str) -> Vec<Path<'_>> {
    let code = text.lines().map(|line| line.split("//").next().unwrap_or_default());
    let (mut paths, mut prefixes, mut path) = (Vec::new(), Vec::<Path<'_>>::new(), Path::new());
    let mut previous = "";
    for token in code.flat_map(tokens) {
        let is_word = token.starts_with(is_word_char);
        match token {
            "::" => {}
            "{" if previous == "::" => prefixes.push(std::mem::take(&mut path)),
            _ if is_word && previous == "::" => path.push(token),
            _ => {
                paths.push(std::mem::take(&mut path));
                if token == "}" {
                    prefixes.pop();
                } else if is_word && token != "as" && (previous != "as" || prefixes.is_empty()) {
                    path = prefixes.last().cloned().unwrap_or_default();
                    path.extend((token != "self" || path.is_empty()).then_some(token));
                }
            }
        }
        previous = token;
    }
    paths.retain(|path| path.len() > 1);
    paths
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Splits a line into words, `::` and single other characters.
fn tokens(mut line: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        line = line.trim_start();
        let len = match line.chars().next()? {
            _ if line.starts_with("::") => 2,
            first if is_word_char(first) => line.find(|c| !is_word_char(c)).unwrap_or(line.len()),
            first => first.len_utf8(),
        };
        let (token, rest) = line.split_at(len);
        line = rest;
        Some(token)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn trees_are_flattened_and_comments_skipped() {
        let text = "use crate::{\n a::{self, B as C},\n d::*,\n};\n// e::f\nfn g() { h as i::J }";
        let paths: Vec<_> = super::find(text).iter().map(|path| path.join("::")).collect();
        assert_eq!(paths, ["crate::a", "crate::a::B", "crate::d", "i::J"]);
    }
}
