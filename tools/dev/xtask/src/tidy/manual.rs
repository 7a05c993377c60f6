//! Keeps the manual short enough to be read, so that a new page has to displace old text.

use crate::tree::File;
use crate::Offence;

/// Words of all pages, as `wc -w` counts them.
const WORDS_MAX: usize = 85_000;

pub(super) fn check(files: &[File], offences: &mut Vec<Offence>) {
    let pages = files.iter().filter(|it| it.path.starts_with("docs/") && it.extension() == "md");
    let words = pages.filter_map(File::text).flat_map(str::split_whitespace).count();
    if words > WORDS_MAX {
        let what = format!("the manual has {words} words: more than {WORDS_MAX}");
        offences.push(Offence { path: "docs".into(), line: 0, what });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_pages_share_one_budget() {
        let count = |other: &str| {
            let full = File::new("docs/guide/install.md", &"word ".repeat(WORDS_MAX));
            let mut offences = Vec::new();
            check(&[full, File::new(other, "word")], &mut offences);
            offences.len()
        };
        assert_eq!(["README.md", "docs/reference/rules.md"].map(count), [0, 1]);
    }
}
