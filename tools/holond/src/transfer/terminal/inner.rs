//! The *inner* terminals of a job, whose masters it has open itself, as `tmux` does. The module
//! saves and restores them, so the daemon only has to know that they exist.

use crate::host::cgroup;
use crate::job::Jobs;
use crate::job_files::ordinary::objects::bound_sockets;
use std::fs;
use std::path::Path;

/// The most sessions that a drain names for one job.
const NAMED_MAX: usize = 4;

/// The commands with which a user attaches to the `tmux` and `screen` sessions of a job.
pub(crate) fn attach_commands(jobs: &Jobs, job: u32) -> Vec<String> {
    let pids = jobs.inits.get(job).and_then(|init| cgroup::processes(init.instance).ok());
    let of_process = |pid: i32| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let is_server = ["tmux: server\n", "screen\n"].contains(&name.as_str());
        let sockets = if is_server { bound_sockets(pid) } else { Vec::new() };
        sockets.iter().find_map(|socket| client_command(&name, socket))
    };
    let clients = pids.into_iter().flatten().filter_map(of_process).take(NAMED_MAX);
    // The caller's directory need not exist in the job.
    clients.map(|client| format!("clusterctl job exec --cwd / {job} -- {client}")).collect()
}

/// The job chooses the path, and somebody else may paste the result into a shell.
fn client_command(server: &str, socket: &Path) -> Option<String> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "/._-+@".contains(it);
    let path = socket.to_str().filter(|it| it.chars().all(is_plain))?;
    let (directory, name) = path.rsplit_once('/')?;
    let is_usual = |prefix| directory.strip_prefix(prefix).is_some_and(|it| !it.contains('/'));
    Some(match server.starts_with("tmux") {
        true if is_usual("/tmp/tmux-") && name == "default" => "tmux attach".into(),
        true => format!("tmux -S {path} attach"),
        false if is_usual("/run/screen/S-") => format!("screen -r {name}"),
        false => format!("env SCREENDIR={directory} screen -r {name}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_names_the_socket_unless_that_is_unsafe() {
        for (server, socket, command) in [
            ("tmux: server", "/tmp/tmux-1000/default", Some("tmux attach")),
            ("tmux: server", "/tmp/tmux-1000/b", Some("tmux -S /tmp/tmux-1000/b attach")),
            ("screen", "/run/screen/S-anna/7..node1", Some("screen -r 7..node1")),
            ("screen", "/tmp/s/7.a", Some("env SCREENDIR=/tmp/s screen -r 7.a")),
            ("tmux: server", "/tmp/$(reboot)", None),
            ("screen", "/tmp/\x1b[2J", None),
        ] {
            assert_eq!(client_command(server, Path::new(socket)).as_deref(), command);
        }
    }
}
