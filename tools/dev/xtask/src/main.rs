//! `cargo xtask [tidy|layers|check]`: prints what breaks a rule, and fails if anything does.
//! `cargo xtask cycles`: lists the import cycles in the kernel module, its shims and holond.
//! `cargo xtask docs`: generates the pages in docs/reference from the code.
//! `cargo xtask wrap FILE...`: breaks comments that are too wide.
//! `cargo xtask packages [--out DIR]`: makes the Debian packages for users.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use xtask::{imports, layers, reference, tidy, tree, wrap, Offence};

fn main() -> ExitCode {
    let command = std::env::args().nth(1).unwrap_or_else(|| "check".to_string());
    let root = tree::root();
    let result = match command.as_str() {
        "tidy" => tidy::check(&root),
        "layers" => layers::check(&root),
        "check" => tidy::check(&root)
            .and_then(|tidy| Ok([tidy, layers::check(&root)?, reference::check(&root)?].concat())),
        "cycles" => tree::files(&root).map(|files| {
            let _ = write!(std::io::stdout(), "{}", imports::cycles(&files));
            Vec::new()
        }),
        "docs" => reference::write(&root).map(|()| Vec::new()),
        "wrap" => return wrap_files(&root),
        "packages" => return make_packages(&root),
        _ => return usage(),
    };
    report(result)
}

fn usage() -> ExitCode {
    eprintln!(
        "usage: cargo xtask [tidy|layers|check|cycles|docs|wrap FILE...|packages [--out DIR]]"
    );
    ExitCode::from(2)
}

fn make_packages(root: &Path) -> ExitCode {
    let args: Vec<_> = std::env::args_os().skip(2).collect();
    let out = match &args[..] {
        [] => None,
        [option, out] if option == "--out" => Some(Path::new(out)),
        _ => return usage(),
    };
    match holon_packages::make(root, out) {
        Ok(packages) => {
            let lines: String =
                packages.iter().map(|path| format!("{}\n", path.display())).collect();
            let _ = write!(std::io::stdout(), "{lines}");
            ExitCode::SUCCESS
        }
        Err(error) => report(Err(format!("{error:#}"))),
    }
}

fn wrap_files(root: &Path) -> ExitCode {
    let paths: Vec<String> = std::env::args().skip(2).collect();
    match wrap::wrap_files(root, &paths) {
        Ok(changed) => {
            println!("{changed} files changed");
            ExitCode::SUCCESS
        }
        Err(error) => report(Err(error)),
    }
}

fn report(result: Result<Vec<Offence>, String>) -> ExitCode {
    match result {
        Ok(offences) if offences.is_empty() => ExitCode::SUCCESS,
        Ok(offences) => {
            let lines: String = offences.iter().map(|offence| format!("{offence}\n")).collect();
            // A closed pipe is not an error here.
            let _ = writeln!(std::io::stdout(), "{lines}{} offences", offences.len());
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}
