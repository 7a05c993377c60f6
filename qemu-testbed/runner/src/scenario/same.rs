//! What a program can find out about itself is the same at home, placed, moved, and home again.

mod report;
pub(super) mod restored;

use std::collections::BTreeMap;

use anyhow::{ensure, Context, Result};

use crate::support::builds::FILL_HOME;
use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::packages::unpack;
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::{play, script};

/// In the order in which they run.
pub(crate) const ALL: &[Scenario] = &[
    quick("same-about-itself", about_itself),
    long("same-as-plain", as_plain),
    long("same-streams", streams),
    long("same-job-control", |cluster| play(cluster, "plain/control.py")),
    long("same-report", report::all_fields),
    long("same-self-view", |cluster| play(cluster, "same/self_view.py")),
    long("same-clock", restored::clock),
    long("same-descriptors", restored::descriptors),
    long("same-mappings", restored::mappings),
    long("same-usage", restored::usage),
    long("same-groups", restored::groups),
];

const DIR: &str = "/srv/same";
/// Two names of one program: execs of the second are placed.
const STAYS: &str = "cc0";
const PLACED: &str = "cc1";
/// What must differ between two processes.
const OWN: [&str; 2] = ["Pid:", "NSpid:"];

/// What a program said of itself at one look.
type Look = BTreeMap<String, String>;

/// A probe finds no difference between a job and the plain command that the reference lacks.
fn as_plain(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(1, &script(cluster, "plain/compare.py")?).map(drop)
}

fn streams(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "cron")?;
    play(cluster, "plain/streams.py")
}

/// An ordinary user's program with unusual values of all that it may set.
fn about_itself(cluster: &mut Cluster) -> Result<()> {
    let prepare = "rm -rf DIR && mkdir -m 777 DIR && cd DIR && cp ABOUT STAYS && cp ABOUT PLACED";
    let prepare = prepare.replace("DIR", DIR).replace("ABOUT", &format!("{PROGRAMS}/about"));
    cluster.sh(1, &prepare.replace("STAYS", STAYS).replace("PLACED", PLACED))?;

    let (job, id) = start(cluster, STAYS)?;
    let at_home = look(cluster, STAYS, 0)?;
    ensure!(at_home.get("policy").is_some_and(|policy| policy == "0x3"), "{at_home:?}");
    for (number, node) in [(1, 2), (2, 3), (3, 1)] {
        cluster.migrate(&id, node)?;
        let now = look_again(cluster, STAYS, number)?;
        same(&at_home, &now).with_context(|| format!("moved to node{node}"))?;
    }
    end(cluster, STAYS, job)?;

    let (job, id) = start(cluster, PLACED)?;
    let placed = look(cluster, PLACED, 0)?;
    let process = cluster.alive(1, &id)?;
    let known = || cluster.sh(1, "clusterctl ps; clusterctl events | tail -n 12");
    ensure!(process.node != "node1", "{id} was not placed elsewhere:\n{}", known()?);
    same(&without_own(&at_home), &without_own(&placed)).context("placed")?;
    cluster.migrate(&id, 1)?;
    same(&placed, &look_again(cluster, PLACED, 1)?).context("placed, then home")?;
    end(cluster, PLACED, job)
}

fn start(cluster: &Cluster, name: &str) -> Result<(u32, String)> {
    let first = if name == PLACED { format!("{FILL_HOME}; ") } else { String::new() };
    let script = format!(
        "{first}mkfifo go.{name}; {PROGRAMS}/about odd ./{name} tell {name}.out & p=$!; \
         exec 3<>go.{name}; while read x <&3; do kill -$x $p; done"
    );
    // The program is a subreaper, which a balanced job does not place.
    let job = cluster.run(1, &format!("--no-balance --cwd {DIR} -- sh -c '{script}'"))?;
    Ok((job, cluster.find(1, job, name)?))
}

fn end(cluster: &Cluster, name: &str, job: u32) -> Result<()> {
    signal(cluster, name, "TERM")?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

fn signal(cluster: &Cluster, name: &str, signal: &str) -> Result<()> {
    cluster.sh(1, &format!("echo {signal} >{DIR}/go.{name}")).map(drop)
}

fn look_again(cluster: &Cluster, name: &str, number: usize) -> Result<Look> {
    signal(cluster, name, "USR2")?;
    look(cluster, name, number)
}

/// Waits for the look with this number. Both names read as one.
fn look(cluster: &Cluster, name: &str, number: usize) -> Result<Look> {
    eventually(&format!("look {number} of {name}"), SOON, || {
        let text = cluster.sh(1, &format!("cat {DIR}/{name}.out 2>/dev/null; true"))?;
        let lines = text.lines().filter_map(|line| line.strip_prefix(&format!("{number} ")));
        let look: Look = lines
            .filter_map(|line| line.split_once(|c: char| c.is_whitespace()).or(Some((line, ""))))
            .map(|(what, value)| (what.to_owned(), one_name(value)))
            .collect();
        Ok(look.contains_key("end").then_some(look))
    })
}

/// Names and their hexadecimal forms.
fn one_name(value: &str) -> String {
    let hex = |name: &str| name.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
    value.replace(PLACED, STAYS).replace(&hex(PLACED), &hex(STAYS))
}

fn without_own(look: &Look) -> Look {
    let mut look = look.clone();
    look.retain(|what, _| !OWN.contains(&what.as_str()));
    look
}

fn same(before: &Look, now: &Look) -> Result<()> {
    let names = before.keys().chain(now.keys());
    let mut differing: Vec<_> = names.filter(|name| before.get(*name) != now.get(*name)).collect();
    differing.sort_unstable();
    differing.dedup();
    let told = differing.iter().map(|name| {
        let of = |look: &Look| look.get(*name).cloned().unwrap_or_default();
        format!("{name}: {} is now {}", of(before), of(now))
    });
    ensure!(differing.is_empty(), "{}", told.collect::<Vec<_>>().join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::{place, process};

    #[test]
    fn the_reference_lists_exactly_the_permitted_differences() -> Result<()> {
        let mut python = Command::new("python3");
        python
            .current_dir(place::repo())
            .args(["-B", "qemu-testbed/scenario/plain/differences.py"]);
        process::output(python.arg("docs/reference/inheritance.md")).map(drop)
    }

    #[test]
    fn the_comparison_with_the_plain_command_tries_every_option_of_run() -> Result<()> {
        let path = place::repo().join("qemu-testbed/scenario/plain/compare.py");
        let source = std::fs::read_to_string(path)?;
        let (_, rest) = source.split_once("\nOPTIONS = [").context("no OPTIONS")?;
        let (list, _) = rest.split_once("\n]").context("OPTIONS has no end")?;
        let tried = Vec::from_iter(list.split([' ', '"']).filter_map(|it| it.strip_prefix("--")));
        let mut root = holon_cli::clusterctl::command();
        root.build();
        let options = root.find_subcommand("run").context("no run")?.get_arguments();
        // A service is not meant to resemble the plain command.
        let options =
            options.filter(|it| !it.is_hide_set() && it.get_help_heading() != Some("Services"));
        let mut missing = Vec::from_iter(options.filter_map(clap::Arg::get_long));
        missing.retain(|it| !tried.contains(it));
        missing.sort_unstable();
        // These concern only the client.
        assert_eq!(missing, ["help", "output"], "add any other one to OPTIONS");
        Ok(())
    }
}
