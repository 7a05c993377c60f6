//! Builds a one-line synopsis of each command from its argument parser. It includes the commands
//! and options that the help leaves out.

use clap::{Arg, Command};

/// The synopsis and description of each command that can be run without a subcommand.
pub(super) fn of(mut command: Command) -> Vec<[String; 2]> {
    command.build();
    let mut rows = Vec::new();
    add(&command, &mut rows);
    rows
}

fn add(command: &Command, rows: &mut Vec<[String; 2]>) {
    let below: Vec<_> = command.get_subcommands().filter(|it| it.get_name() != "help").collect();
    if below.is_empty() || !command.is_subcommand_required_set() {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        rows.push([format!("`{}`", line(command)), about]);
    }
    below.into_iter().for_each(|below| add(below, rows));
}

fn line(command: &Command) -> String {
    let mut line = command.get_bin_name().unwrap_or_else(|| command.get_name()).to_string();
    let own =
        |arg: &&Arg| !arg.is_global_set() && !["help", "version"].contains(&arg.get_id().as_str());
    let (positionals, options): (Vec<_>, Vec<_>) =
        command.get_arguments().filter(own).partition(|arg| arg.is_positional());
    for arg in options.into_iter().chain(positionals) {
        let text = word(arg);
        line += &if arg.is_required_set() { format!(" {text}") } else { format!(" [{text}]") };
    }
    line
}

/// `-w`, `--to NODE` or `CMD...`.
fn word(arg: &Arg) -> String {
    let mut words = Vec::new();
    match (arg.get_short(), arg.get_long()) {
        (Some(short), _) => words.push(format!("-{short}")),
        (None, Some(long)) => words.push(format!("--{long}")),
        (None, None) => {}
    }
    let range = arg.get_num_args().unwrap_or_default();
    if range.takes_values() {
        let values = arg.get_possible_values();
        let names: Vec<_> = match values.is_empty() {
            true => arg.get_value_names().unwrap_or_default().iter().map(|n| n.as_str()).collect(),
            false => values.iter().map(|value| value.get_name()).collect(),
        };
        let more = if range.max_values() > 1 { "..." } else { "" };
        words.push(names.join("|") + more);
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_synopsis() {
        let rows = of(holon_cli::clusterctl::command());
        let line = |of: &str| {
            let found = rows.iter().find(|[line, _]| line.starts_with(of));
            found.map(|[line, _]| line.as_str())
        };
        assert_eq!(
            line("`clusterctl ps"),
            Some("`clusterctl ps [-w] [-j JOB] [-u USER] [-n NODE]`")
        );
        assert_eq!(line("`clusterctl migrate"), Some("`clusterctl migrate --to NODE JOB[.PID]`"));
        assert_eq!(line("`clusterctl job kill"), Some("`clusterctl job kill [-s SIGNAL] JOB`"));
        let run = line("`clusterctl run").expect("there");
        assert!(run.contains(" [--restart never|exec|") && run.ends_with(" [CMD...]`"), "{run}");
        assert!(line("`clusterctl balance`").is_some(), "its subcommands are optional");
        assert_eq!(line("`clusterctl job`"), None, "does nothing by itself");
    }
}
