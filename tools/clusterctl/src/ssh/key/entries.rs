//! Edits the lines of an `authorized_keys` file. Those of other keys keep their bytes.

use super::public::PublicKey;
use crate::args::key::{key_name, Grant};
use clap::Parser;
use holon_api::{ApiError, Code};

const COMMAND: &str = "command=\"";

#[derive(Parser)]
struct Serve {
    #[command(flatten)]
    grant: Grant,
}

/// A line that `key add` has written, split around its forced command.
struct Entry<'a> {
    before: &'a str,
    grant: Grant,
    after: &'a str,
}

fn entry(line: &[u8]) -> Option<Entry<'_>> {
    let text = std::str::from_utf8(line).ok().filter(|_| !is_comment(line))?;
    let (before, rest) = text.split_once(COMMAND)?;
    let (command, after) = rest.split_once('"')?;
    let (_, options) = command.split_once("clusterctl serve ")?;
    let words = std::iter::once("serve").chain(options.split_whitespace());
    let grant = Serve::try_parse_from(words).ok()?.grant;
    grant.name.is_some().then_some(Entry { before, grant, after })
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

fn is_comment(line: &[u8]) -> bool {
    line.trim_ascii_start().starts_with(b"#")
}

fn has_key(line: &[u8], key: &PublicKey) -> bool {
    !is_comment(line) && line.split(u8::is_ascii_whitespace).any(|it| it == key.data.as_bytes())
}

pub(super) fn contains(text: &[u8], key: &PublicKey) -> bool {
    lines(text).any(|line| has_key(line, key))
}

fn has_name(line: &[u8], name: &str) -> bool {
    entry(line).is_some_and(|it| it.grant.name.as_deref() == Some(name))
}

pub(super) fn list(text: &[u8]) -> Vec<Grant> {
    lines(text).filter_map(entry).map(|it| it.grant).collect()
}

/// Adds a key or replaces its roles, and returns what it was granted.
///
/// The key's owner chooses its comment, which must not claim the files of a name that `is_used`.
pub(super) fn add(
    text: &mut Vec<u8>,
    program: &str,
    key: &PublicKey,
    asked: &Grant,
    is_used: impl Fn(&str) -> bool,
) -> Result<Grant, ApiError> {
    let refused = |why: String| ApiError::new(Code::Refused, "cannot add the key", why);
    let (same, others): (Vec<_>, Vec<_>) = lines(text).partition(|line| has_key(line, key));
    let same: Vec<_> = same.into_iter().map(entry).collect::<Option<_>>().ok_or_else(|| {
        refused("it can already log in to this account, so it would not be restricted".into())
            .fix("use another key, or delete this one from authorized_keys first")
    })?;
    let old = same.first();
    let name = asked.name.clone().or_else(|| old?.grant.name.clone());
    let comment = key_name(&key.comment).ok().filter(|it| !is_used(it));
    let name = name.or(comment).ok_or_else(|| {
        refused("its comment is not a valid name, or was used before".into()).fix("add --name NAME")
    })?;
    if others.iter().any(|line| has_name(line, &name)) {
        let fix = format!("add --name NAME, or run `clusterctl key remove {name}` first");
        return Err(refused(format!("another key is named {name}")).fix(fix));
    }
    let end = format!(" {} {} {name}", key.kind, key.data);
    // Options that were added by hand, such as `from`, must not be lost.
    let (before, after) = old.map_or(("restrict,", &*end), |it| (it.before, it.after.trim_end()));
    let grant = Grant { borrow: asked.may_borrow(), name: Some(name), ..*asked };
    let line = format!("{before}{COMMAND}{program} serve {}\"{after}\n", options(&grant));
    *text = others.concat();
    if text.last().is_some_and(|byte| *byte != b'\n') {
        text.push(b'\n');
    }
    text.extend(line.bytes());
    Ok(grant)
}

fn options(grant: &Grant) -> String {
    let options = [
        grant.name.as_ref().map(|name| format!("--name {name}")),
        grant.borrow.then(|| "--borrow".into()),
        grant.lend.then(|| "--lend".into()),
        grant.store.map(|bytes| format!("--store {bytes}")),
    ];
    Vec::from_iter(options.into_iter().flatten()).join(" ")
}

pub(super) fn remove(text: &mut Vec<u8>, name: &str) -> Result<(), ApiError> {
    let (named, others): (Vec<_>, Vec<_>) = lines(text).partition(|line| has_name(line, name));
    if named.is_empty() {
        let error = ApiError::new(Code::NotFound, format!("cannot remove {name}"), "no such key");
        return Err(error.fix("`clusterctl key list` shows the names"));
    }
    *text = others.concat();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::public::tests::line;
    use super::*;

    const OPTIONS: &str = "restrict,command=\"/bin/clusterctl serve --name anna --borrow\"";

    /// A public key, and the entry for it.
    fn anna() -> (String, String) {
        (line("A", "anna"), format!("{OPTIONS} {}", line("A", "anna\n")))
    }

    fn added(text: &[u8], key: &str, grant: &Grant) -> Result<Vec<u8>, Code> {
        let (mut text, key) = (text.to_vec(), PublicKey::parse(key).expect("a key"));
        add(&mut text, "/bin/clusterctl", &key, grant, |name| name == "former")
            .map_err(|it| it.code)?;
        Ok(text)
    }

    #[test]
    fn other_lines_keep_their_bytes() {
        let (key, entry) = anna();
        let others = [b"# ", entry.as_bytes(), b"\nssh-rsa BBBB j\xf6rg\n"].concat();
        let mut text = added(others.trim_ascii_end(), &key, &Grant::default()).expect("added");
        assert_eq!(text, [others.as_slice(), entry.as_bytes()].concat());
        assert_eq!(remove(&mut text, "anna"), Ok(()));
        assert_eq!(text, others);
        assert_eq!(remove(&mut text, "anna").map_err(|it| it.code), Err(Code::NotFound));
    }

    #[test]
    fn adding_again_replaces_only_the_roles() {
        let old = format!("from=\"192.0.2.1\",{}", anna().1);
        let grant = Grant { lend: true, store: Some(1 << 30), ..Grant::default() };
        let text = added(old.as_bytes(), &line("A", "other"), &grant).expect("added");
        assert_eq!(text, old.replace("--borrow", "--lend --store 1073741824").as_bytes());
        assert_eq!(list(&text), [Grant { name: Some("anna".into()), ..grant }]);
    }

    #[test]
    fn only_an_explicit_name_inherits_stored_files() {
        let key = &line("A", "former");
        assert_eq!(added(b"", key, &Grant::default()), Err(Code::Refused));
        let named = Grant { name: Some("former".into()), ..Grant::default() };
        assert!(added(b"", key, &named).is_ok());
    }

    #[test]
    fn a_login_key_a_taken_name_and_an_unsafe_comment_are_refused() {
        let (key, entry) = anna();
        let (other, unsafe_key) = (line("B", "anna"), line("A", "a --lend"));
        for (text, key) in [(&*key, &key), (&*entry, &other), ("", &unsafe_key)] {
            assert_eq!(added(text.as_bytes(), key, &Grant::default()), Err(Code::Refused), "{key}");
        }
    }
}
