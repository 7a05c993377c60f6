//! Makes the Python interpreters of a job load the module through which joblib, Snakemake and Dask
//! count the cluster's CPUs.
//!
//! Only `PYTHONPATH` reaches every interpreter, including those of virtual environments, but shell
//! scripts act on that variable too. An interpreter therefore gets it at its own exec, and the
//! module, `sitecustomize.py`, restores the caller's value before the program starts.

/// The directory of the module. It is fixed, because a value from the environment could pass a
/// program such as `sudo`, which removes only the variables that it knows to be dangerous.
pub const DIRECTORY: &[u8] = b"/usr/lib/holon/cpus/python";
const PATH: &[u8] = b"PYTHONPATH=";
/// A job has this variable if its tools are to count more CPUs than their node has.
const COUNT: &[u8] = b"HOLON_NPROC=";

/// An environment in which the module's directory is first in `PYTHONPATH`.
#[derive(Debug)]
pub struct Amended<'a> {
    /// Its bytes, with a NUL after each variable.
    pub parts: [&'a [u8]; 6],
    /// Whether it has one more variable than before.
    pub is_longer: bool,
}

/// Whether a path names an interpreter, such as `python`, `python3.13t` or `pypy3`.
pub fn is_interpreter(path: &[u8]) -> bool {
    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let version = name.strip_prefix(b"python").or_else(|| name.strip_prefix(b"pypy"));
    version.is_some_and(|it| it.iter().all(|byte| b"0123456789.dmt".contains(byte)))
}

/// The environment for an interpreter, unless that needs no module or would not load it. Both
/// arguments have a NUL after each string.
pub fn amend<'a>(arguments: &[u8], environment: &'a [u8]) -> Option<Amended<'a>> {
    find(environment, COUNT).filter(|_| loads_module(arguments))?;
    let Some(start) = find(environment, PATH) else {
        let parts = [environment, PATH, DIRECTORY, b"\0", b"", b""];
        return Some(Amended { parts, is_longer: true });
    };
    let (before, value) = environment.split_at_checked(start)?;
    if value.starts_with(DIRECTORY) {
        return None;
    }
    // An empty entry would mean the working directory, so the directory stands in for it.
    let filler = if value.starts_with(b"\0") { DIRECTORY } else { b"" };
    let parts = [before, DIRECTORY, b":", filler, value, b""];
    Some(Amended { parts, is_longer: false })
}

/// The offset of a variable's value.
fn find(environment: &[u8], prefix: &[u8]) -> Option<usize> {
    let mut offset = 0_usize;
    for entry in environment.split_inclusive(|byte| *byte == 0) {
        if entry.starts_with(prefix) {
            return offset.checked_add(prefix.len());
        }
        offset = offset.checked_add(entry.len())?;
    }
    None
}

/// With `-E`, `-I` or `-S`, nothing would restore the variable.
fn loads_module(arguments: &[u8]) -> bool {
    let mut words = arguments.split(|byte| *byte == 0).skip(1);
    while let Some(mut letters) = words.next().and_then(|word| word.strip_prefix(b"-")) {
        match letters {
            b"" | b"-" => break,
            b"-check-hash-based-pycs" => _ = words.next(),
            [b'-', ..] => {}
            _ => {
                while let Some((letter, rest)) = letters.split_first() {
                    letters = match letter {
                        b'E' | b'I' | b'S' => return false,
                        b'c' | b'm' => return true,
                        // The rest of the word is the option's value, or else the next word is.
                        b'W' | b'X' if rest.is_empty() => words.next().map_or(rest, |_| rest),
                        b'W' | b'X' => b"",
                        _ => rest,
                    };
                }
            }
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use alloc::{format, string::String};

    use super::*;

    fn words(line: &str) -> String {
        format!("{line} ").replace(' ', "\0")
    }

    fn amended(arguments: &str, environment: &str) -> Option<String> {
        let environment = words(environment);
        let new = amend(words(arguments).as_bytes(), environment.as_bytes())?;
        let text = String::from_utf8(new.parts.concat()).expect("text");
        let added = text.matches('\0').count() - environment.matches('\0').count();
        assert_eq!(added, usize::from(new.is_longer));
        Some(text.replace("/usr/lib/holon/cpus/python", "DIR").replace('\0', " "))
    }

    #[test]
    fn the_callers_value_can_be_told_from_the_new_one() {
        for (before, after) in [
            ("HOLON_NPROC=6 A=PYTHONPATH=", Some("HOLON_NPROC=6 A=PYTHONPATH= PYTHONPATH=DIR ")),
            ("PYTHONPATH=lib: HOLON_NPROC=6", Some("PYTHONPATH=DIR:lib: HOLON_NPROC=6 ")),
            ("HOLON_NPROC=6 PYTHONPATH= A=1", Some("HOLON_NPROC=6 PYTHONPATH=DIR:DIR A=1 ")),
            ("HOLON_NPROC=6 PYTHONPATH=/usr/lib/holon/cpus/python:lib", None),
            ("HOLON_NPROC_VARS=A PYTHONPATH=lib", None),
        ] {
            assert_eq!(amended("python3", before).as_deref(), after, "{before}");
        }
    }

    #[test]
    fn an_interpreter_that_would_not_restore_the_variable_does_not_get_it() {
        let gets = |options: &str| amended(&format!("python {options}"), "HOLON_NPROC=6").is_some();
        for options in ["-S a", "-uI a", "-W error -E", "-Xdev -S", "--check-hash-based-pycs a -I"]
        {
            assert!(!gets(options), "{options}");
        }
        for options in ["a -S", "-c -S", "-umSimple -I", "-WError", "-X -S", "- -E", "-- -I", "-s"]
        {
            assert!(gets(options), "{options}");
        }
    }

    #[test]
    fn only_interpreters_are_recognized() {
        for path in ["python", "/env/bin/python3", "./python3.13t", "/usr/bin/pypy3"] {
            assert!(is_interpreter(path.as_bytes()), "{path}");
        }
        for path in ["", "/python3/bin/sh", "python3-config", "ipython", "python-language-server"] {
            assert!(!is_interpreter(path.as_bytes()), "{path}");
        }
    }
}
