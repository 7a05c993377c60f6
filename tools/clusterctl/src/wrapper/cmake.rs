//! Adds `--parallel` to `cmake --build`. Its variable would override `MAKEFLAGS` and presets, and
//! would take each nested build out of make's job server.

use holon_api::arg::Arg;
use holon_api::cpu_count::Environment;

/// The position after `cmake --build DIR`.
const OPTIONS_AT: usize = 3;

pub(super) fn adjust(env: &Environment<'_>, argv: &mut Vec<Arg>) {
    let words: Vec<String> = argv.iter().map(Arg::to_lossy).collect();
    let [_, mode, directory, options @ ..] = &words[..] else { return };
    let is_build = mode == "--build" && !directory.starts_with('-');
    let make_flags = ["MAKEFLAGS", "GNUMAKEFLAGS"].into_iter().filter_map(|name| env.get(name));
    // The first word of these variables needs no dash.
    let mut make_flags = make_flags.map(|it| format!("-{}", it.to_string_lossy()));
    let is_chosen = env.get("CMAKE_BUILD_PARALLEL_LEVEL").is_some()
        || options.iter().any(|word| sets_jobs(word))
        || make_flags.any(|flags| flags.split_whitespace().any(sets_jobs));
    if let Some(count) = env.count().filter(|_| is_build && !is_chosen) {
        argv.splice(OPTIONS_AT..OPTIONS_AT, ["--parallel".into(), Arg::Text(count.to_string())]);
    }
}

/// Whether a word may be an option for the number of jobs, such as `-j4`, `-kj` or `--jobs`.
fn sets_jobs(word: &str) -> bool {
    let name = word.split('=').next().unwrap_or(word);
    matches!(name, "--parallel" | "--preset") || name.starts_with('-') && name.contains('j')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adjusted(variable: &str, line: &str) -> String {
        let mut argv = line.split(' ').map(Arg::from).collect();
        adjust(&Environment(&mut vec!["HOLON_NPROC=6".into(), variable.into()]), &mut argv);
        argv.iter().map(Arg::to_lossy).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_build_without_a_count_gets_one() {
        let line = adjusted("MAKEFLAGS=s", "cmake --build obj --target=jar -- -k");
        assert_eq!(line, "cmake --build obj --parallel 6 --target=jar -- -k");
        for rest in [". -j2", ". --parallel 2", ". -- -kj2", "--preset fast", ". --preset=fast"] {
            let line = format!("cmake --build {rest}");
            assert_eq!(adjusted("A=", &line), line);
        }
        assert_eq!(adjusted("A=", "cmake -B obj"), "cmake -B obj");
        for variable in ["MAKEFLAGS=j2", "MAKEFLAGS=s -j2", "CMAKE_BUILD_PARALLEL_LEVEL="] {
            assert_eq!(adjusted(variable, "cmake --build ."), "cmake --build .");
        }
    }
}
