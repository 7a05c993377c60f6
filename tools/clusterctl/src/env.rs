//! The variables of `--env` and `--env-file`. They may be secrets, so no error quotes a value or a
//! line of a file.

use crate::args::values::variable_name;
use crate::args::EnvArgs;
use holon_api::{ApiError, Code};
use std::env::VarError;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

const FILE_LEN_MAX: u64 = 64 << 10;

/// A variable that the user has listed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Variable {
    pub(crate) name: String,
    pub(crate) value: String,
    /// Whether the user has kept its value out of the command line.
    pub(crate) is_secret: bool,
}

/// The variables of the flags, of which a later one overrides an earlier one. This may consume
/// stdin, so it can be called only once.
pub(crate) fn of_flags(flags: &EnvArgs) -> Result<Vec<Variable>, ApiError> {
    let mut all = Vec::new();
    for path in &flags.env_files {
        all.extend(of_file(path)?);
    }
    for entry in &flags.variables {
        all.push(match entry.split_once('=') {
            Some((name, value)) => {
                Variable { name: name.into(), value: value.into(), is_secret: false }
            }
            None => inherited(entry, std::env::var(entry))?,
        });
    }
    Ok(all)
}

fn inherited(name: &str, value: Result<String, VarError>) -> Result<Variable, ApiError> {
    let error = |why| ApiError::new(Code::Usage, format!("cannot pass on {name}"), why);
    match value {
        Ok(value) => Ok(Variable { name: name.into(), value, is_secret: true }),
        Err(VarError::NotUnicode(_)) => Err(error("its value is not UTF-8")),
        Err(VarError::NotPresent) if std::env::var_os("SUDO_USER").is_some() => {
            Err(error("it is not set, and sudo removes most variables")
                .fix(format!("put a line {name}=VALUE into a file, and use --env-file")))
        }
        Err(VarError::NotPresent) => {
            Err(error("it is not set").fix(format!("run `export {name}`, or use --env-file")))
        }
    }
}

/// Reads a file of variables.
pub(crate) fn of_file(path: &Path) -> Result<Vec<Variable>, ApiError> {
    let text = read_text(path)?;
    let all = parse(&text).map_err(|(line, why)| mistake(path, line, why))?;
    for (line, what) in entries(&text).filter_map(|(number, line)| Some((number, ambiguity(line)?)))
    {
        crate::output::note(&format!(
            "clusterctl: {}, line {line}: {what}, unlike in a shell; if that is intended, put the \
             value in single quotes",
            path.display()
        ));
    }
    Ok(all)
}

/// Reads a small file that a user has written, or stdin for `-`.
pub(crate) fn read_text(path: &Path) -> Result<String, ApiError> {
    let unreadable =
        |why| ApiError::new(Code::Usage, format!("cannot read {}", path.display()), why);
    let mut bytes = Vec::new();
    let len = match path == Path::new("-") {
        true => io::stdin().take(FILE_LEN_MAX + 1).read_to_end(&mut bytes),
        false => File::open(path).and_then(|it| it.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes)),
    };
    if len.map_err(|error| unreadable(error.to_string()))? as u64 > FILE_LEN_MAX {
        return Err(unreadable(format!("it is larger than {} KiB", FILE_LEN_MAX >> 10)));
    }
    holon_api::text::decode(&bytes).map_err(|(line, why)| mistake(path, line, why))
}

/// The error for a line of such a file.
pub(crate) fn mistake(path: &Path, line: usize, why: &str) -> ApiError {
    ApiError::new(Code::Usage, format!("{}, line {line}", path.display()), why)
        .fix("correct the file; nothing was started or changed")
}

/// The lines that define a variable, with their numbers.
fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

fn parse(text: &str) -> Result<Vec<Variable>, (usize, &'static str)> {
    entries(text).map(|(number, line)| entry(line).map_err(|why| (number, why))).collect()
}

/// Why a shell would give the variable of a valid line another value.
fn ambiguity(line: &str) -> Option<&'static str> {
    let (_, spelled) = line.split_once('=')?;
    let value = spelled.trim_start();
    let quote = value.chars().next().filter(|it| ['"', '\''].contains(it));
    let inside = quote.and_then(|_| value.get(1..value.len() - 1)).unwrap_or(value);
    let has_quotes = quote.map_or(inside.contains(['"', '\'']), |quote| inside.contains(quote));
    match quote {
        None if spelled.contains(" #") || spelled.contains("\t#") => {
            Some("the comment is part of the value")
        }
        _ if has_quotes => Some("the inner quotes are part of the value"),
        Some('\'') => None,
        _ if inside.contains(['$', '`']) => Some("nothing is substituted in the value"),
        _ if inside.contains('\\') => Some("the backslash is part of the value"),
        None if inside.starts_with('~') || inside.contains(":~") => Some("~ is not expanded"),
        _ => None,
    }
}

fn entry(line: &str) -> Result<Variable, &'static str> {
    const EXPECTED: &str = "expected NAME=VALUE";
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (name, value) = line.split_once('=').filter(|_| !line.contains('\0')).ok_or(EXPECTED)?;
    let name = variable_name(name.trim()).map_err(|_| EXPECTED)?;
    let value = value.trim_start();
    let value = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            value[1..].strip_suffix(quote).ok_or("the line must end with the closing quote")?
        }
        _ => value,
    };
    Ok(Variable { name, value: value.into(), is_secret: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_literal_values() {
        let text = "# note\n\nA=x=$y #z\nexport B=' two '\nC = \"a\\n\"\nD=\n";
        let all = parse(text).expect("valid");
        let pairs: Vec<_> = all.iter().map(|it| (&*it.name, &*it.value)).collect();
        assert_eq!(pairs, [("A", "x=$y #z"), ("B", " two "), ("C", "a\\n"), ("D", "")]);
    }

    #[test]
    fn a_line_that_a_shell_reads_differently_is_reported() {
        let unclear = [
            "A=shop  # checked",
            "A= # none",
            "A=$HOME/x",
            "A=\"$B\"",
            "A=`id`",
            "A=a\\ b",
            "A=~/x",
            "A=a'b'",
        ];
        for line in unclear.into_iter().chain(["A='a' # it's 'b'"]) {
            assert!(entry(line).is_ok() && ambiguity(line).is_some(), "{line}");
        }
        for line in ["A=x", "A=", "A=a#b", "A='$x # \\'", "A=\"a # ~ 'b'\"", "A=http://h/~u"] {
            assert_eq!(ambiguity(line), None, "{line}");
        }
    }

    #[test]
    fn a_mistake_is_reported_with_its_line() {
        for bad in ["s3cr3t", "=x", "A B=x", "A='x", "A=\"", "A=\0"] {
            assert_eq!(parse(&format!("A=1\n{bad}\n")).map_err(|it| it.0), Err(2), "{bad}");
        }
    }

    #[test]
    fn a_name_alone_needs_a_value_in_the_environment() {
        let flags = |name: &str| EnvArgs { variables: vec![name.into()], env_files: Vec::new() };
        let value = std::env::var("PATH").expect("set");
        let wanted = Variable { name: "PATH".into(), value, is_secret: true };
        assert_eq!(of_flags(&flags("PATH")), Ok(vec![wanted]));
        let error = of_flags(&flags("HOLON_TEST_UNSET")).expect_err("unset");
        assert!(error.code == Code::Usage && error.fix.contains("--env-file"), "{error:?}");
    }
}
