//! The shims are compiled as one unit, in which two variables of one name and type without an
//! initializer would silently be one.

use std::collections::HashMap;

use crate::tree::File;
use crate::Offence;

pub(super) fn check(files: &[File], offences: &mut Vec<Offence>) {
    let mut owners = HashMap::new();
    for file in files.iter().filter(|file| file.path.starts_with("kernel-mod/shim/linux/")) {
        for (index, line) in file.text().unwrap_or_default().lines().enumerate() {
            for name in variables(line) {
                let owner = *owners.entry(name).or_insert(&file.path);
                if *owner != file.path {
                    let what = format!("{owner} has a static `{name}` too: rename one of them");
                    offences.push(Offence { path: file.path.clone(), line: index + 1, what });
                }
            }
        }
    }
}

/// The static variables that a line at file scope declares.
fn variables(line: &str) -> impl Iterator<Item = &str> {
    let head = line.strip_prefix("static ").and_then(|rest| rest.split_once([';', '=', '[']));
    let head = head.map(|(head, _)| head).filter(|head| !head.contains('('));
    head.into_iter().flat_map(|head| head.split(',')).filter_map(|one| {
        one.rsplit([' ', '*']).find(|word| !word.is_empty() && !word.starts_with("__"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_belongs_to_one_shim() {
        let first = "static int a, *b __read_mostly;\nstatic int a = 1;\nstatic void f(int c);\n";
        let second = "static int c;\nstatic int *b;\nstatic int a[2];\n";
        let files = [
            File::new("kernel-mod/shim/linux/x.c", first),
            File::new("kernel-mod/shim/linux/y.c", second),
        ];
        let mut offences = Vec::new();
        check(&files, &mut offences);
        assert_eq!(offences.iter().map(|offence| offence.line).collect::<Vec<_>>(), [2, 3]);
    }
}
