//! Finds the writable sysctls in `/proc/sys/holon`.
//!
//! The module cannot be linked into a program, so this reads its source. Each `sysctls.rs` names
//! the sysctl files, and the doc comment of the variable behind a file is its description.

use crate::tree::File;

/// A knob's path below `/proc/sys/holon`, and its meaning.
type Knob = (String, String);

/// All knobs, by their paths.
pub(super) fn find(files: &[File]) -> Result<Vec<Knob>, String> {
    let module: Vec<&File> = files
        .iter()
        .filter(|file| file.path.starts_with("kernel-mod/src/") && file.extension() == "rs")
        .collect();
    let mut knobs = Vec::new();
    for file in module.iter().filter(|file| file.name() == "sysctls.rs") {
        let text = file.text().unwrap_or_default();
        let dir = table_of(&module, file)?;
        for (name, behind) in names(text) {
            let number = number(&module, file, name, behind);
            let Some(Number { doc, for_tests: false }) = number else { continue };
            if doc.is_empty() {
                return Err(format!(
                    "{}: sysctl {name} has no doc comment to describe it",
                    file.path
                ));
            }
            knobs.push((format!("{dir}{name}"), doc));
        }
    }
    knobs.sort();
    Ok(knobs)
}

/// The directory that a file's knobs are in, by its own table or by that of a folder above it.
fn table_of(module: &[&File], file: &File) -> Result<String, String> {
    let mut dir = file.path.as_str();
    while let Some((above, _)) = dir.rsplit_once('/') {
        dir = above;
        let path = format!("{above}/sysctls.rs");
        let text = module.iter().find(|file| file.path == path).and_then(|file| file.text());
        let table = text.and_then(|text| literals(text).find(|name| is_table(name)));
        if let Some(table) = table {
            let below = table.strip_prefix("holon").unwrap_or_default().trim_start_matches('/');
            return Ok(if below.is_empty() { String::new() } else { format!("{below}/") });
        }
    }
    Err(format!("{}: cannot find the directory in /proc/sys/holon for its sysctls", file.path))
}

fn is_table(name: &str) -> bool {
    name == "holon" || name.starts_with("holon/")
}

/// All C strings of a text.
fn literals(text: &str) -> impl Iterator<Item = &str> {
    text.split("c\"").skip(1).filter_map(|rest| rest.split('"').next())
}

/// Names of files, and the path of what stands behind one as in `(c"scope", &SCOPE`.
fn names(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    text.split("c\"").skip(1).filter_map(|rest| {
        let (name, rest) = rest.split_once('"')?;
        let behind = rest.strip_prefix(", &").and_then(|rest| rest.split([',', ')']).next());
        (!is_table(name)).then_some((name, behind))
    })
}

/// A number that a knob sets.
struct Number {
    doc: String,
    for_tests: bool,
}

/// The number behind a name: what is given there, or else the one that is called like it.
fn number(module: &[&File], file: &File, name: &str, behind: Option<&str>) -> Option<Number> {
    let own_name = name.to_uppercase();
    let path = behind.unwrap_or(&own_name);
    let Some((place, name)) = path.rsplit_once("::") else {
        return definition(file.text()?, path);
    };
    let place = place.rsplit("::").next().unwrap_or(place);
    let is_it = |file: &&&File| {
        let path = file.path.trim_end_matches("/mod.rs").trim_end_matches(".rs");
        path.ends_with(&format!("/{place}"))
    };
    module.iter().filter(is_it).find_map(|file| definition(file.text()?, name))
}

/// A static number's doc comment.
fn definition(text: &str, name: &str) -> Option<Number> {
    let lines: Vec<&str> = text.lines().collect();
    let wanted = format!("static {name}: AtomicU64");
    let at = lines.iter().position(|line| line.contains(&wanted))?;
    let above = lines[..at].iter().rev();
    let mut above: Vec<&str> = above
        .copied()
        .take_while(|line| line.starts_with("///") || line.starts_with("#["))
        .collect();
    above.reverse();
    let for_tests = above.iter().any(|line| line.contains("selftest"));
    let doc: Vec<&str> = above.iter().filter_map(|line| line.strip_prefix("/// ")).collect();
    Some(Number { doc: doc.join(" "), for_tests })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
/// Whose pages may go:
/// 0 nobody's.
static SCOPE: AtomicU64 = AtomicU64::new(1);
#[cfg(feature = \"selftest\")]
static ROT: AtomicU64 = AtomicU64::new(0);
static TEXT: TextFn = text;
Table::new(c\"holon/swap\", &[
    (c\"scope\", &SCOPE, 0, 2), (c\"pool_mb\", &pool::MAX, 0, 9), (c\"text\", &TEXT),
    Entry { name: c\"rot\", value },
]);
";

    #[test]
    fn knobs_are_found_with_their_meaning() {
        let pool = "/// Largest pool.\npub(crate) static MAX: AtomicU64 = AtomicU64::new(1);\n";
        let below = "/// Taken back.\nstatic RECALL: AtomicU64 = AtomicU64::new(0);\nc\"recall\"";
        let mut files = vec![
            File::new("kernel-mod/src/rswap/sysctls.rs", TABLE),
            File::new("kernel-mod/src/rswap/owner/sysctls.rs", below),
            File::new("kernel-mod/src/pager/pool.rs", pool),
        ];
        let knob = |path: &str, text: &str| (path.to_string(), text.to_string());
        let wanted = [
            knob("swap/pool_mb", "Largest pool."),
            knob("swap/recall", "Taken back."),
            knob("swap/scope", "Whose pages may go: 0 nobody's."),
        ];
        assert_eq!(find(&files).expect("read"), wanted);
        files[2] = File::new("kernel-mod/src/pager/pool.rs", "static MAX: AtomicU64 = x;");
        assert!(find(&files).is_err(), "it has no doc comment");
    }
}
