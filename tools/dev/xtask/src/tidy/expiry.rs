//! Finds the code for an old release once no node of that release can be in the cluster.

use crate::tree::File;
use crate::Offence;

const RELEASE: &str = "netproto/src/release.rs";
const VERSION: &str = "pub const VERSION: u32 = ";
/// In a comment, this is followed by the last cluster version that needs the code.
const MARK: &str = "Only for cluster version ";

pub(super) fn check(files: &[File], offences: &mut Vec<Offence>) {
    let release = files.iter().find(|it| it.path == RELEASE).and_then(File::text);
    let Some(version) = release.and_then(|text| number_after(text, VERSION)) else { return };
    for file in files {
        for (line, text) in (1..).zip(file.text().unwrap_or_default().lines()) {
            if let Some(old) = number_after(text, MARK).filter(|old| old + 1 < version) {
                let what = format!("no node has cluster version {old} any more: remove this code");
                offences.push(Offence { path: file.path.clone(), line, what });
            }
        }
    }
}

fn number_after(text: &str, prefix: &str) -> Option<u32> {
    text.split_once(prefix)?.1.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_due_in(version: u32) -> Vec<usize> {
        let release = File::new(RELEASE, &format!("{VERSION}{version};\n"));
        let code = File::new("a.rs", &format!("// {MARK}10.\nfn a() {{}}\n// {MARK}11.\n"));
        let mut offences = Vec::new();
        check(&[release, code], &mut offences);
        offences.iter().map(|it| it.line).collect()
    }

    #[test]
    fn a_mark_is_due_two_versions_later() {
        assert_eq!([11, 12, 13].map(lines_due_in), [vec![], vec![1], vec![1, 3]]);
    }
}
