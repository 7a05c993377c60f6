//! Extracts the documentation of each key of nodes.toml from the comments in the example file.

const EXAMPLE: &str = include_str!("../../../holond/pkg/nodes.toml.example");

/// A table of the file.
#[derive(Debug)]
pub struct Table {
    /// Its head, with brackets.
    pub head: &'static str,
    /// What is said of it as a whole; may be empty.
    pub text: String,
    /// Its keys.
    pub keys: Vec<Key>,
}

/// A key.
#[derive(Debug)]
pub struct Key {
    /// Its name.
    pub name: &'static str,
    /// A value that it may have.
    pub value: &'static str,
    /// What it means.
    pub text: String,
}

/// All tables. A comment belongs to the key or head that it stands beside or above; keys and heads
/// may be comments themselves.
pub fn tables() -> Vec<Table> {
    let mut tables: Vec<Table> = Vec::new();
    let mut above = Vec::new();
    for line in EXAMPLE.lines() {
        let bare = line.strip_prefix("# ").unwrap_or(line);
        if bare.starts_with('[') {
            if tables.iter().any(|table| table.head == bare) {
                break;
            }
            tables.push(Table { head: bare, text: above.join(" "), keys: Vec::new() });
            above.clear();
        } else if let (Some((name, value, beside)), Some(table)) = (key(bare), tables.last_mut()) {
            above.extend(beside);
            table.keys.push(Key { name, value, text: above.join(" ") });
            above.clear();
        } else if line.is_empty() {
            above.clear();
        } else {
            above.push(bare);
        }
    }
    tables
}

/// A key's name, its value, and the comment beside them.
fn key(line: &str) -> Option<(&str, &str, Option<&str>)> {
    let (name, rest) = line.split_once(" = ")?;
    let is_name = name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let (value, beside) = match rest.split_once('#') {
        Some((value, beside)) => (value, Some(beside.trim())),
        None => (rest, None),
    };
    is_name.then_some((name, value.trim(), beside))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_explained() {
        let tables = tables();
        let heads: Vec<_> = tables.iter().map(|table| table.head).collect();
        assert_eq!(heads, ["[holon]", "[balance]", "[memory]", "[metrics]", "[[node]]"]);
        for key in tables.iter().flat_map(|table| &table.keys) {
            assert!(!key.text.is_empty(), "nothing says what {} means", key.name);
        }
        let encryption = tables[0].keys.iter().find(|key| key.name == "encryption");
        let encryption = encryption.expect("there");
        assert_eq!(encryption.value, "\"wireguard\"");
        assert!(encryption.text.starts_with("\"wireguard\" (the default)"));
        assert!(encryption.text.ends_with("on a trusted network."));
    }
}
