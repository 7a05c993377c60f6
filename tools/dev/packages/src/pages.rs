//! Generates the manual pages and shell completions from the command line definitions.

use std::io;

use clap::Command;
use clap_complete::env::Shells;
use clap_complete::Shell;
use clap_mangen::roff::{bold, roman, Roff};
use clap_mangen::Man;
use holon_cli::{clusterctl, holond};

use crate::settings;

const VERSION: &str = concat!("holon ", env!("CARGO_PKG_VERSION"));
const MANUAL: &str = "Holon";

/// A file's path below the source's own folder, and its text.
pub type Page = (String, String);

/// All of them.
pub fn all() -> Vec<Page> {
    let mut pages = vec![("man/nodes.toml.5".to_owned(), nodes_toml())];
    let mut more = exit_status();
    see_also(&mut more, "holond(8), nodes.toml(5)");
    add(clusterctl::command(), "1", &more, &mut pages);
    let mut more = Roff::new();
    see_also(&mut more, "clusterctl(1), nodes.toml(5)");
    add(holond::command(), "8", &more, &mut pages);
    pages
}

/// What is of one program. `more` ends its first page.
fn add(command: Command, section: &str, more: &Roff, pages: &mut Vec<Page>) {
    let name = command.get_name().to_owned();
    let shells = [
        (Shell::Bash, name.clone()),
        (Shell::Zsh, format!("_{name}")),
        (Shell::Fish, format!("{name}.fish")),
    ];
    for (shell, file) in shells {
        pages.push((format!("completions/{shell}/{file}"), completion(&command, shell)));
    }
    let mut command = command.disable_help_subcommand(true);
    command.build();
    manual(&command, section, pages);
    if let Some((_, first)) = pages.last_mut() {
        *first += &text(|out| more.to_writer(out));
    }
}

/// The script of `clusterctl` calls the program itself, which knows the nodes and the jobs.
fn completion(command: &Command, shell: Shell) -> String {
    let (name, shells) = (command.get_name(), Shells::builtins());
    let dynamic = shells.completer(&shell.to_string()).filter(|_| name == "clusterctl");
    text(|out| {
        let Some(dynamic) = dynamic else {
            clap_complete::generate(shell, &mut command.clone(), name, out);
            return Ok(());
        };
        dynamic.write_registration(clusterctl::COMPLETE_VARIABLE, name, name, name, out)?;
        if shell == Shell::Zsh {
            // zsh loads the file at the first completion, which the new function has to do too.
            out.extend(format!("_clap_dynamic_completer_{name} \"$@\"\n").bytes());
        }
        Ok(())
    })
}

/// A page for each command below this one, and then its own.
fn manual(command: &Command, section: &str, pages: &mut Vec<Page>) {
    let below = command.get_subcommands().filter(|below| !below.is_hide_set());
    let has_more = below.map(|below| manual(below, section, pages)).count() > 0;
    let page = Man::new(command.clone()).section(section).source(VERSION).manual(MANUAL);
    let text = text(|out| {
        page.render_title(out)?;
        page.render_name_section(out)?;
        page.render_synopsis_section(out)?;
        page.render_description_section(out)?;
        page.render_options_section(out)?;
        if has_more {
            page.render_subcommands_section(out)?;
        }
        Ok(())
    });
    pages.push((format!("man/{}", page.get_filename()), text));
}

fn exit_status() -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for (status, meaning) in clusterctl::exit_codes() {
        roff.control("TP", []).text([bold(status)]).text([roman(meaning)]);
    }
    roff
}

fn see_also(roff: &mut Roff, pages: &str) {
    roff.control("SH", ["SEE ALSO"]).text([roman(pages)]);
}

fn nodes_toml() -> String {
    let mut roff = Roff::new();
    roff.control("TH", ["nodes.toml", "5", "", VERSION, MANUAL]);
    roff.control("SH", ["NAME"]).text([roman("nodes.toml - configuration of a Holon cluster")]);
    roff.control("SH", ["DESCRIPTION"]);
    roff.text([roman(
        "/etc/holon/nodes.toml lists the nodes of a Holon cluster and its settings. Install the \
         same file on every node. holond(8) reads it at startup, and `holond check` validates it. \
         An example is in /usr/share/doc/holond/examples/nodes.toml.",
    )]);
    for table in settings::tables() {
        roff.control("SH", [table.head]);
        roff.text([roman(table.text)]);
        for key in table.keys {
            let given = [bold(key.name), roman(format!(" = {}", key.value))];
            roff.control("TP", []).text(given).text([roman(key.text)]);
        }
    }
    see_also(&mut roff, "holond(8), clusterctl(1)");
    text(|out| roff.to_writer(out))
}

fn text(write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> String {
    let mut bytes = Vec::new();
    write(&mut bytes).expect("memory takes what is written");
    String::from_utf8(bytes).expect("made of texts")
}
