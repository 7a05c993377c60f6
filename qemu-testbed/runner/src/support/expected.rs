//! The expected result of every object and program that the `suite-` and `everyday` scenarios move.
//!
//! The table in the manual is generated from this. `UPDATE_GOLDEN=1 cargo test -p holon-testbed
//! expected` rewrites it; without the variable, the test fails if the table is stale.

use anyhow::{ensure, Result};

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
pub(crate) fn check<'a>(results: impl Iterator<Item = (&'a str, Result<String>)>) -> Result<()> {
    let mut wrong = Vec::new();
    for (what, result) in results {
        let result = result.unwrap_or_else(|error| format!("{error:#}"));
        println!("| {what} | {result} |");
        match rows().find(|(known, _)| *known == what) {
            Some((_, expected)) if expected == result => {}
            Some((_, expected)) => wrong.push(format!("{what}: expected \"{expected}\": {result}")),
            None => wrong.push(format!("{what}: has no row in support/expected.rs")),
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

pub(crate) const CASES: &[(&str, &str)] = &[
    ("objects clocks", "monotonic, boot and CPU-time clocks"),
    ("objects timers", "POSIX timers, with numbers and overruns"),
    ("objects spans", "timers on the time of day, on CPU time, and without a signal"),
    ("objects alarms", "interval timers and alarms"),
    ("objects queued", "queued signals with their values"),
    ("objects locked", "locked memory"),
    ("objects guards", "guard regions"),
    ("objects barrier", "`membarrier`"),
    ("threaded selves", "threads: id, name, TLS, mask, stack, rseq, nice, affinity, I/O class"),
    ("threaded waits", "threads in `read`, `poll`, `select`, sleeps and timed waits"),
    ("threaded mutexes", "robust and priority-inheriting mutexes"),
    ("threaded counts", "threads that compute"),
    ("threaded many", "64 threads"),
    ("threaded ticks", "timers that start threads"),
    ("threaded sandbox", "a Landlock sandbox without rules"),
    ("threaded exec", "an exec by a thread other than the main one"),
    ("forked children", "waits and exit statuses"),
    ("forked crowd", "32 processes"),
    ("forked zombies", "zombies, and children's CPU times"),
    ("forked orphans", "orphans, subreapers, parent-death signals"),
    ("forked strays", "orphans in the root's process group"),
    ("forked daemons", "orphans in a session of their own"),
    ("forked groups", "process groups, sessions, `kill 0`"),
    ("forked positions", "shared file positions"),
    ("forked pipes", "pipes within the tree, with their content"),
    ("forked shared", "shared memory with semaphores"),
    ("forked spawns", "`vfork` and short commands"),
];

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "docs/internals/testing.md";
    const BEGIN: &str = "<!-- generated from qemu-testbed/runner/src/support/expected.rs -->\n";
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
