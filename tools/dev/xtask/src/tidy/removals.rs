//! The code that holds users' data removes nothing by itself. It calls `holon_filetree::discard`,
//! which deletes only for a receipt.
//!
//! There is no list of exceptions. What belongs to Holon is removed by `discard::remove_own`, and
//! `remove_dir` may be called anywhere, because it removes only an empty directory.

use crate::tree::File;
use crate::Offence;

/// The code for private copies, checkpoints, loans, workspaces and kept versions.
const GUARDED: [&str; 12] = [
    "tools/api/src/",
    "tools/checkpoint-file/src/",
    "tools/clusterctl/src/",
    "tools/filetree/src/",
    "tools/holond/src/checkpoint/",
    "tools/holond/src/home_move/returns",
    "tools/holond/src/job/carried",
    "tools/holond/src/job_files/",
    "tools/holond/src/lending/",
    "tools/holond/src/migrate/",
    "tools/holond/src/transfer/",
    "tools/workspace/src/",
];
/// The system calls behind `discard` and behind the transactions.
const IMPLEMENTATION: [&str; 2] =
    ["tools/filetree/src/discard.rs", "tools/filetree/src/fs/real.rs"];
/// These declare `Fs::unlink`, or call it for the second name that a rename on NFS makes.
const RENAMES: [&str; 3] =
    ["tools/filetree/src/fs.rs", "tools/filetree/src/swap.rs", "tools/filetree/src/tree.rs"];

/// The functions that remove a file or a tree, and the system calls' numbers.
const NAMES: [&str; 6] =
    ["remove_file", "remove_dir_all", "unlink", "unlinkat", "SYS_unlink", "SYS_unlinkat"];
/// How a program that does so is started.
const PROGRAMS: [&str; 4] = ["\"rm\"", "\"rm ", "/rm\"", "\"-delete\""];

pub(super) fn check(file: &File, offences: &mut Vec<Offence>) {
    let path = file.path.as_str();
    let is_test = file.is_test() || path.contains("_tests/") || path.contains("/simulation");
    let is_guarded = GUARDED.iter().any(|it| path.starts_with(it)) && file.extension() == "rs";
    if !is_guarded || is_test || IMPLEMENTATION.contains(&path) {
        return;
    }
    let lines: Vec<&str> = file.text().unwrap_or_default().lines().collect();
    let begins_tests =
        |it: &[&str]| it[0] == "#[cfg(test)]" && it[1].contains("mod ") && it[1].ends_with('{');
    let mut is_in_tests = false;
    for (index, line) in lines.iter().enumerate() {
        is_in_tests =
            is_in_tests && *line != "}" || lines.get(index..index + 2).is_some_and(begins_tests);
        if is_in_tests {
            continue;
        }
        let mut code = line.split("//").next().unwrap_or_default().to_owned();
        if RENAMES.contains(&path) {
            code = code.replace(".unlink(", "").replace("fn unlink(", "");
        }
        let mut words = code.split(|c: char| !c.is_alphanumeric() && c != '_');
        let name = words.find(|word| NAMES.contains(word));
        if let Some(found) = name.or(PROGRAMS.into_iter().find(|it| code.contains(it))) {
            let what = format!("{found} removes without a receipt: use holon_filetree::discard");
            offences.push(Offence { path: file.path.clone(), line: index + 1, what });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CARRY: &str = "tools/holond/src/job_files/carry/new.rs";

    fn lines(path: &str, text: &str) -> Vec<usize> {
        let mut offences = Vec::new();
        check(&File::new(path, text), &mut offences);
        offences.iter().map(|it| it.line).collect()
    }

    #[test]
    fn every_way_to_remove_is_found() {
        for code in [
            "let _ = fs::remove_file(path);",
            "all.try_for_each(std::fs::remove_dir_all)",
            "use std::fs::remove_file as drop_file;",
            "nix::unistd::unlinkat(&parent, name, flag)?;",
            "self.fs.unlink(at)",
            "device::run(\"rm\", &[\"-rf\", path])",
            "Command::new(\"/bin/rm\")",
        ] {
            assert_eq!(
                lines(CARRY, &format!("#[cfg(test)]\nfn a() {{}}\n{code}\n")),
                [3],
                "{code}"
            );
        }
    }

    #[test]
    fn receipts_comments_and_tests_pass() {
        for code in [
            "discard::delete(&copy, &receipt)?; discard::remove_own(&note)?;",
            "fs::remove_dir(directory)?; table.remove(&job); is_unlinked()",
            "// `remove_dir_all` would overflow the stack.",
            "#[cfg(test)]\nmod tests {\n    fs::remove_file(path);\n}",
        ] {
            assert!(lines(CARRY, code).is_empty(), "{code}");
        }
        let code = "fs::remove_file(path)";
        for path in ["tools/workspace/src/tests/runs.rs", "tools/raft/src/a.rs", IMPLEMENTATION[0]]
        {
            assert!(lines(path, code).is_empty(), "{path}");
        }
    }

    #[test]
    fn the_code_after_a_module_of_tests_is_checked() {
        let text = "#[cfg(test)]\nmod tests {\n    unlink(a);\n}\nunlink(b);\n";
        assert_eq!(lines(CARRY, text), [5]);
    }

    #[test]
    fn the_transactions_unlink_only_to_rename() {
        let text = "self.fs.unlink(self.spare)\nfs::unlink(path)\nfs::remove_file(path)\n";
        assert_eq!(lines("tools/filetree/src/swap.rs", text), [2, 3]);
        assert_eq!(lines("tools/filetree/src/store.rs", text), [1, 2, 3]);
    }

    #[test]
    fn the_guarded_code_has_not_moved() {
        let files = crate::tree::files(&crate::tree::root()).expect("a checkout");
        for place in GUARDED.iter().chain(&IMPLEMENTATION).chain(&RENAMES) {
            assert!(files.iter().any(|it| it.path.starts_with(place)), "{place}");
        }
    }
}
