//! The administrator's program, which is run with an event in its environment.

use anyhow::{ensure, Context, Result};
use holon_api::rows::EventRow;
use holon_cluster_state::notices::Notice;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

pub(super) const PATH: &str = "/etc/holon/notify";
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The log holds the notices, so their size is limited.
const VALUE_LEN_MAX: usize = 500;
/// The statuses of `timeout` after `SIGTERM`, and after `SIGKILL`.
const TIMED_OUT: [Option<i32>; 3] = [Some(124), Some(137), None];

/// Describes an event for the hook. `subject` is the variable that names a service or a volume.
pub(super) fn notice(
    event: &EventRow,
    uid: u32,
    message: &str,
    subject: Option<(&str, &str)>,
) -> Notice {
    let (time, job) = (crate::host::time::now_rfc3339(), event.job.map(|it| it.to_string()));
    let always = [("EVENT", event.kind.as_str()), ("MESSAGE", message), ("TIME", time.as_str())];
    let optional = [("JOB", &job), ("FROM", &event.from), ("TO", &event.to)];
    let present = optional.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
    // A message may quote a user's command, and a null byte would keep the hook from starting.
    let variable = |(name, value): (&str, &str)| {
        let value = value.replace(char::is_control, " ");
        (format!("HOLON_{name}"), holon_api::arg::shortened_to(value, VALUE_LEN_MAX))
    };
    let variables = always.into_iter().chain(present).chain(subject).map(variable).collect();
    Notice { uid, variables }
}

/// Whether there is a hook. It fails if there is one that must not be run.
pub(super) fn exists(path: &Path) -> Result<bool> {
    let name = path.display();
    let file = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        other => other.with_context(|| format!("cannot examine {name}"))?,
    };
    ensure!(
        file.uid() == rustix::process::geteuid().as_raw() && file.mode() & 0o022 == 0,
        "{name} is ignored, because not only root can change it; run `chown root` and \
         `chmod go-w` on it"
    );
    let is_program = file.is_file() && file.mode() & 0o100 != 0;
    ensure!(is_program, "{name} is ignored, because it is not executable; run `chmod u+x` on it");
    Ok(true)
}

/// A name is unique only among the services of one user, so the hook learns just those of root.
/// The log has them all, as in release 0.3.0, and the lookup of a user could hold up its leader.
fn variables_of(notice: &Notice) -> BTreeMap<String, String> {
    let mut variables = notice.variables.clone();
    if variables.contains_key("HOLON_JOB") {
        variables.insert("HOLON_USER".into(), crate::host::users::user_name(notice.uid));
    }
    if notice.uid != 0 {
        variables.remove("HOLON_SERVICE");
    }
    variables
}

/// Runs the hook. Its limit holds even if the daemon exits, and applies to its children too.
pub(super) fn run(path: &Path, notice: &Notice, id: Option<u64>, limit: Duration) -> Result<()> {
    let (name, seconds) = (path.display(), limit.as_secs_f64());
    let mut command = Command::new("timeout");
    command.args(["--kill-after=5", &seconds.to_string()]).arg(path);
    command.env_clear().envs([("PATH", SEARCH_PATH), ("HOME", "/root")]);
    command.envs(variables_of(notice)).envs(id.map(|it| ("HOLON_ID", it.to_string())));
    let status = command.current_dir("/").stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot run {name}"))?;
    ensure!(!TIMED_OUT.contains(&status.code()), "{name} was killed, or took over {seconds} s");
    ensure!(status.success(), "{name} has failed with {status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{set_permissions, Permissions};
    use std::os::unix::fs::PermissionsExt;

    /// Another process writes the script. A child that another test is starting could otherwise
    /// inherit the open file, which cannot be executed meanwhile.
    fn install(path: &Path, body: &str) {
        let line = r##"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod 755 "$0""##;
        let status = Command::new("sh").args(["-c", line]).arg(path).arg(body).status();
        assert!(status.expect("sh").success());
    }

    #[test]
    fn the_hook_gets_the_event_and_nothing_else() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        install(&path, r#"env >"$0.out""#);
        let event =
            EventRow { kind: "service-unhealthy".into(), job: Some(7), ..Default::default() };
        let notice = notice(&event, 0, "$(reboot)\0\nx", Some(("SERVICE", "db")));
        run(&path, &notice, Some(3), Duration::from_secs(60)).expect("it succeeds");
        let seen = std::fs::read_to_string(path.with_extension("out")).expect("written");
        for line in
            ["EVENT=service-unhealthy", "JOB=7", "ID=3", "SERVICE=db", "MESSAGE=$(reboot)  x"]
        {
            assert!(seen.lines().any(|it| it.strip_prefix("HOLON_") == Some(line)), "{seen}");
        }
        assert!(!seen.contains("HOLON_TO") && !seen.contains("CARGO"), "{seen}");
    }

    #[test]
    fn only_a_service_of_root_has_its_name_in_a_variable() {
        let event = EventRow { job: Some(7), ..Default::default() };
        let [root, other] =
            [0, 65534].map(|uid| variables_of(&notice(&event, uid, "", Some(("SERVICE", "shop")))));
        assert_eq!((&*root["HOLON_USER"], &*root["HOLON_SERVICE"]), ("root", "shop"));
        assert!(other["HOLON_USER"] != "root" && !other.contains_key("HOLON_SERVICE"));
    }

    #[test]
    fn a_hook_that_fails_hangs_or_is_open_to_others_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        assert!(!exists(&path).expect("no error"));
        for (body, ms, said) in [("exit 3", 60_000, "exit status: 3"), ("sleep 99", 100, "over")] {
            install(&path, body);
            let result = run(&path, &Notice::default(), None, Duration::from_millis(ms));
            assert!(result.expect_err(body).to_string().contains(said));
        }
        assert!(exists(&path).expect("no error"));
        for (mode, fix) in [(0o775, "chmod go-w"), (0o644, "chmod u+x")] {
            set_permissions(&path, Permissions::from_mode(mode)).expect("ours");
            assert!(exists(&path).expect_err(fix).to_string().contains(fix));
        }
    }
}
