//! The expected result of every object and program that the `suite-` and `everyday` scenarios move.
//!
//! The table in the manual is generated from this. `UPDATE_GOLDEN=1 cargo test -p holon-testbed
//! expected` rewrites it; without the variable, the test fails if the table is stale.

use anyhow::{ensure, Result};

use super::CASES;

const MOVES: &str = "moves";

/// The rows of `everyday.rs`: "moves", or "stays:" and the names of the reasons.
const PROGRAMS: &[(&str, &str)] = &[
    ("python with asyncio", MOVES),
    ("`rsync` between two folders", MOVES),
    ("`strace`", "stays: traced"),
    ("a bash script", MOVES),
    ("awk, perl", MOVES),
    ("`sort`, `gzip`, `less` in a pipeline", MOVES),
    ("`xz -T1`", MOVES),
    ("`xz -T2`", MOVES),
    ("`zstd -T2`", MOVES),
    ("`tar` with `gzip`", MOVES),
    ("`find -exec`", MOVES),
    ("`xargs -P`", MOVES),
    ("`make -j3`", MOVES),
    ("`openssl speed`", MOVES),
    ("python with a thread pool", MOVES),
    ("python with a process pool", MOVES),
    ("python with `spawn` and `forkserver` pools", MOVES),
    ("python with sqlite", MOVES),
    ("a JVM", MOVES),
];

/// Every case of the suite is expected to move.
fn rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    PROGRAMS.iter().copied().chain(CASES.iter().map(|(_, what)| (*what, MOVES)))
}

/// Prints each result as it arrives, and fails if any differs from the expected one.
pub(in crate::scenario) fn check<'a>(
    results: impl Iterator<Item = (&'a str, Result<String>)>,
) -> Result<()> {
    let mut wrong = Vec::new();
    for (what, result) in results {
        let result = result.unwrap_or_else(|error| format!("{error:#}"));
        println!("| {what} | {result} |");
        match rows().find(|(known, _)| *known == what) {
            Some((_, expected)) if expected == result => {}
            Some((_, expected)) => wrong.push(format!("{what}: expected \"{expected}\": {result}")),
            None => wrong.push(format!("{what}: has no row in suite/expected.rs")),
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "docs/guide/what-moves.md";
    const BEGIN: &str =
        "<!-- generated from qemu-testbed/runner/src/scenario/suite/expected.rs -->\n";
    const END: &str = "<!-- end of the generated table -->\n";

    #[test]
    fn the_manual_has_the_current_table() {
        let path = crate::place::repo().join(PAGE);
        let page = std::fs::read_to_string(&path).expect("the page");
        let (before, rest) = page.split_once(BEGIN).expect("the first marker");
        let (old, after) = rest.split_once(END).expect("the second marker");
        let rows: Vec<_> =
            rows().map(|(what, result)| format!("| {what} | {result} |\n")).collect();
        let table = format!("\n| program or object | result |\n|---|---|\n{}\n", rows.concat());
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(path, [before, BEGIN, &table, END, after].concat()).expect("written");
        } else {
            assert_eq!(old, table, "{PAGE} is stale: run this test with UPDATE_GOLDEN=1");
        }
    }

    #[test]
    fn an_unexpected_or_unknown_result_fails() {
        let one = |what, result: &str| check([(what, Ok(result.to_owned()))].into_iter()).is_ok();
        assert!(one("`strace`", "stays: traced") && one("64 threads", MOVES));
        assert!(!one("`strace`", MOVES) && !one("something new", MOVES));
    }
}
