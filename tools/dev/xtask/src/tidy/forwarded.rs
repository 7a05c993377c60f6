//! Each protocol, socket option and ioctl that the module forwards has a test. An array
//! `forwarded_NAME` in a shim needs a table `NAME` with the same entries among the probes.

use crate::tree::File;
use crate::Offence;

const PROBES: &str = "qemu-testbed/scenario/sockets/forwarded_probes.py";

pub(super) fn check(files: &[File], offences: &mut Vec<Offence>) {
    let probes = files.iter().find(|it| it.path == PROBES).and_then(File::text).unwrap_or_default();
    for file in files.iter().filter(|file| file.path.starts_with("kernel-mod/shim/linux/")) {
        for (name, body) in arrays(file.text().unwrap_or_default()) {
            let name = name.to_uppercase();
            let table = used_table(probes, &name).unwrap_or_default();
            for entry in entries(body).filter(|it| !table.contains(&format!("\"{it}\""))) {
                let what = format!("{entry} is forwarded untested: add it to {name} in {PROBES}");
                offences.push(Offence { path: file.path.clone(), line: 0, what });
            }
        }
    }
}

/// The name and the initializer of each list.
fn arrays(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split(" forwarded_").skip(1).filter_map(|rest| {
        let (name, rest) = rest.split_once("[] = {").filter(|(name, _)| !name.contains(' '))?;
        Some((name, rest.split_once("};")?.0))
    })
}

/// For each element, the kernel's constants and the numbers in it, separated by spaces.
fn entries(body: &str) -> impl Iterator<Item = String> + '_ {
    let is_constant = |word: &&str| {
        word.starts_with(|c: char| c.is_ascii_uppercase() || c.is_ascii_digit())
            && !word.starts_with("KPI_")
    };
    body.split(if body.contains('}') { '}' } else { ',' })
        .map(|element| element.split(|c: char| !c.is_alphanumeric() && c != '_'))
        .map(move |words| words.filter(is_constant).collect::<Vec<_>>().join(" "))
        .filter(|entry| !entry.is_empty())
}

/// The content of a table, if the code after it refers to it.
fn used_table<'a>(probes: &'a str, name: &str) -> Option<&'a str> {
    let (table, rest) = probes.split_once(&format!("\n{name} = {{"))?.1.split_once('}')?;
    rest.contains(&format!(" {name}")).then_some(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn untested(probes: &str) -> Vec<String> {
        let shim = "u8 forwarded_a[] = { X, Y };\n} forwarded_b[] = {\n{ X, Z, KPI_IN },\n};";
        let files = [File::new("kernel-mod/shim/linux/x.c", shim), File::new(PROBES, probes)];
        let mut offences = Vec::new();
        check(&files, &mut offences);
        offences.iter().filter_map(|it| Some(it.what.split_once(" is ")?.0.into())).collect()
    }

    #[test]
    fn each_entry_needs_a_probe_in_its_own_table() {
        assert!(untested("\nA = {\"X\", \"Y\"}\nB = {\"X Z\"}\nall = A, B").is_empty());
        assert_eq!(untested("\nA = {\"X\"}\nB = {\"X Z\", \"Y\"}\nall = A, B"), ["Y"]);
        assert_eq!(untested("\nA = {\"X\", \"Y\"}\nB = {\"X Z\"}\nall = A"), ["X Z"]);
        assert_eq!(untested(""), ["X", "Y", "X Z"]);
    }
}
