//! Adds `-j` to `ninja`, which has no variable for it. The last `-j` counts, so the user's wins.

use holon_api::arg::Arg;
use holon_api::cpu_count::Environment;

/// Ninja runs this many more commands than it counts CPUs.
const EXTRA_JOBS: u32 = 2;

pub(super) fn adjust(env: &Environment<'_>, argv: &mut Vec<Arg>) {
    // Any `-j` would take Ninja out of the job server of the build that has started it.
    let make_flags = env.get("MAKEFLAGS").unwrap_or_default().to_string_lossy();
    let has_server = make_flags.contains("--jobserver-");
    if let Some(count) = env.count().filter(|_| !has_server) {
        argv.insert(1, Arg::Text(format!("-j{}", count.saturating_add(EXTRA_JOBS))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adjusted(variables: [&str; 2]) -> String {
        let mut argv = ["ninja", "-j2", "all"].map(Arg::from).into();
        adjust(&Environment(&mut variables.map(Arg::from).into()), &mut argv);
        argv.iter().map(Arg::to_lossy).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_count_comes_first_unless_there_is_a_job_server() {
        assert_eq!(adjusted(["HOLON_NPROC=6", "MAKEFLAGS=s"]), "ninja -j8 -j2 all");
        let server = "MAKEFLAGS= -j4 --jobserver-auth=fifo:/tmp/fifo";
        assert_eq!(adjusted(["HOLON_NPROC=6", server]), "ninja -j2 all");
        assert_eq!(adjusted(["A=", "B="]), "ninja -j2 all");
    }
}
