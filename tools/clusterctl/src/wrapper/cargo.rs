//! Sets `CARGO_BUILD_JOBS`, which ranks below cargo's options but above its configuration files.

use holon_api::cpu_count::Environment;
use std::path::{Path, PathBuf};

pub(super) fn adjust(env: &mut Environment<'_>) {
    if env.count().is_some() && !is_configured(env) {
        env.derive("CARGO_BUILD_JOBS");
    }
}

/// Whether one of the files that cargo will read may set `build.jobs`.
fn is_configured(env: &Environment<'_>) -> bool {
    let home = env.get("CARGO_HOME").filter(|it| !it.is_empty()).map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let current = std::env::current_dir().unwrap_or_default();
    let directories = current.ancestors().map(|it| it.join(".cargo")).chain(home);
    directories.filter_map(|it| read(&it)).any(|text| may_set_jobs(&text))
}

fn read(directory: &Path) -> Option<String> {
    ["config", "config.toml"].iter().find_map(|it| std::fs::read_to_string(directory.join(it)).ok())
}

fn may_set_jobs(text: &str) -> bool {
    let Ok(file) = text.parse::<toml::Table>() else { return true };
    file.contains_key("include") || file.get("build").is_some_and(|it| it.get("jobs").is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_the_setting_is_found() {
        for text in ["[build]\r\njobs = 2", "build.jobs=-1", "build = { 'jobs' = 'default' }"] {
            assert!(may_set_jobs(text), "{text}");
        }
        assert!(may_set_jobs("include = ['other.toml']"));
        for text in ["", "[build]\n# jobs = 2", "[alias]\njobs = 'build'"] {
            assert!(!may_set_jobs(text), "{text}");
        }
    }
}
