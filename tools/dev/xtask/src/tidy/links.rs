//! Finds broken relative links in Markdown files, and references in other files to manual pages
//! that do not exist.

use crate::tree::File;
use crate::Offence;

pub(super) fn check(files: &[File], offences: &mut Vec<Offence>) {
    for file in files {
        let Some(text) = file.text() else { continue };
        let mut push = |line: usize, what: String| {
            offences.push(Offence { path: file.path.clone(), line, what });
        };
        if file.extension() == "md" {
            for (number, line) in prose(text) {
                for link in links(line) {
                    if let Err(why) = follow(files, file, link) {
                        push(number, format!("broken link to {link}: {why}"));
                    }
                }
            }
            continue;
        }
        for (index, line) in text.lines().enumerate() {
            for page in pages(line).filter(|page| files.iter().all(|file| file.path != *page)) {
                push(index + 1, format!("refers to {page}, which does not exist"));
            }
        }
    }
}

/// The lines outside fenced code blocks, numbered from 1.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// The targets of the relative links and images in a line, outside code spans.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let starts = line.split('`').step_by(2).flat_map(|text| text.split("](").skip(1));
    starts.filter_map(|rest| rest.split([')', ' ']).next()).filter(|link| !link.contains(':'))
}

/// The paths of manual pages in a line of source code, relative to the top of the repository.
fn pages(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_alphanumeric() && !"/.-_".contains(c));
    let words = words.map(|word| word.trim_end_matches('.'));
    words.filter(|word| word.starts_with("docs/") && word.rsplit('.').next() == Some("md"))
}

/// Checks that a link leads to a file or directory and, if it names a section, to a heading.
fn follow(files: &[File], from: &File, link: &str) -> Result<(), String> {
    let (path, section) = link.split_once('#').unwrap_or((link, ""));
    let path = resolve(&from.path, path).ok_or("it leads out of the repository")?;
    let Some(target) = files.iter().find(|file| file.path == path) else {
        let dir = format!("{path}/");
        let is_dir = files.iter().any(|file| file.path.starts_with(&dir));
        return if is_dir { Ok(()) } else { Err(format!("{path} does not exist")) };
    };
    if section.is_empty() || target.extension() != "md" {
        return Ok(());
    }
    let mut lines = prose(target.text().unwrap_or_default());
    if lines.any(|(_, line)| anchor(line).as_deref() == Some(section)) {
        return Ok(());
    }
    Err(format!("{path} has no such heading"))
}

/// The path, relative to the top of the repository, that `link` means in the file `from`.
fn resolve(from: &str, link: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    if !link.is_empty() {
        parts.pop();
    }
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().checked_sub(1)?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The anchor that GitHub generates for a line, if the line is a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ')?;
    let title = title.trim().to_lowercase().replace(' ', "-");
    Some(title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines with offences in a file that is added to a small manual.
    fn broken(path: &str, text: &str) -> Vec<usize> {
        let page = "# Title\n\n## Change `nodes.toml`, twice\n```\n# Code\n```\n";
        let files = [File::new("manual/guide/admin.md", page), File::new(path, text)];
        let mut offences = Vec::new();
        check(&files, &mut offences);
        offences.iter().map(|offence| offence.line).collect()
    }

    #[test]
    fn links_are_relative_to_their_file() {
        let text = "[a](../guide/admin.md) [b](../guide/)\n[c](admin.md)\n[d](../../../x.md)\n";
        assert_eq!(broken("manual/internals/x.md", text), [2, 3]);
        assert_eq!(broken("README.md", "[`a`](manual/guide/admin.md)\n![b](gone.svg)\n"), [2]);
    }

    #[test]
    fn sections_must_exist() {
        let text = "# Own\n[a](admin.md#change-nodestoml-twice) [b](#own)\n[c](admin.md#own)\n\
                    [d](#title)\n[e](admin.md#code)\n";
        assert_eq!(broken("manual/guide/x.md", text), [3, 4, 5]);
    }

    #[test]
    fn code_and_external_links_are_ignored() {
        let text = "`a[0](x)` [b](https://example.org/x.md)\n```\n[c](gone.md)\n```\n[d](gone)\n";
        assert_eq!(broken("README.md", text), [5]);
    }

    #[test]
    fn source_code_must_name_existing_pages() {
        // In two halves, so that this file passes the check itself.
        let page = format!("docs/{}", "a.md");
        let source = File::new("src/x.rs", &format!("fn f() {{}}\n// See {page}.\n"));
        let mut offences = Vec::new();
        check(&[source.clone(), File::new(&page, "")], &mut offences);
        assert_eq!(offences, []);
        check(&[source], &mut offences);
        assert_eq!(offences.iter().map(|offence| offence.line).collect::<Vec<_>>(), [2]);
    }
}
