//! Keeps each release's section of the changelog short enough to be read before an upgrade.

use crate::tree::File;
use crate::Offence;

/// Words of a section with its headings, as `wc -w` counts them.
const SECTION_WORDS_MAX: usize = 900;

pub(super) fn check(file: &File, offences: &mut Vec<Offence>) {
    if file.path != "CHANGELOG.md" {
        return;
    }
    for Section { line, release, words } in sections(file.text().unwrap_or_default()) {
        if words > SECTION_WORDS_MAX {
            let what = format!(
                "{release} has {words} words: more than {SECTION_WORDS_MAX}; give each class of \
                 faults one line, and leave the causes to the commits"
            );
            offences.push(Offence { path: file.path.clone(), line, what });
        }
    }
}

struct Section<'a> {
    /// That of its heading, from 1.
    line: usize,
    release: &'a str,
    words: usize,
}

fn sections(text: &str) -> Vec<Section<'_>> {
    let mut sections = Vec::new();
    for (line, content) in (1..).zip(text.lines()) {
        if let Some(release) = content.strip_prefix("## ") {
            sections.push(Section { line, release, words: 0 });
        }
        if let Some(section) = sections.last_mut() {
            section.words += content.split_whitespace().count();
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offences(path: &str, text: &str) -> Vec<String> {
        let mut offences = Vec::new();
        check(&File::new(path, text), &mut offences);
        offences.iter().map(Offence::to_string).collect()
    }

    /// Five lines, of which the three headings have six words.
    fn section(release: &str, words: usize) -> String {
        format!("## {release}\n### New\nword\n### Fixed\n{}\n", "word ".repeat(words - 7))
    }

    #[test]
    fn each_release_has_its_own_budget() {
        let (full, over) = (SECTION_WORDS_MAX, SECTION_WORDS_MAX + 1);
        let text = |first, last| {
            format!("# Changelog\n{}{}", section("Unreleased", first), section("0.1.0", last))
        };
        assert!(offences("CHANGELOG.md", &text(full, full)).is_empty());
        let found = offences("CHANGELOG.md", &text(over, over));
        assert_eq!(found.len(), 2);
        assert!(found[0].starts_with("CHANGELOG.md:2: Unreleased has 901 words"), "{found:?}");
        assert!(found[1].starts_with("CHANGELOG.md:7: 0.1.0 has 901 words"), "{found:?}");
        assert!(offences("README.md", &text(over, over)).is_empty());
    }
}
