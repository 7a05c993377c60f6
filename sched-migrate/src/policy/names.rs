//! Which programs are placed at exec. The list of their names is separated by NUL bytes.

use super::compilers::Compiler;

/// The entry that stands for every [`Compiler`].
pub const COMPILERS: &str = "@compilers";

/// How the list covers a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// By its name, which lets every run be placed.
    Named,
    /// By [`COMPILERS`], which leaves that to the command line.
    Compiler(Compiler),
}

/// How the list covers the program at `path` that was invoked as `called`, if it does.
pub fn listing(names: &[u8], called: &[u8], path: &[u8]) -> Option<Listing> {
    if has_program(names, called, path) {
        return Some(Listing::Named);
    }
    let compiler = compiler(path).filter(|_| each(names).any(|it| it == COMPILERS.as_bytes()));
    compiler.map(Listing::Compiler)
}

/// The compiler at `path`. The name that it was invoked by does not count, because wrappers such
/// as ccache and distcc are invoked through links with the names of compilers.
pub fn compiler(path: &[u8]) -> Option<Compiler> {
    Compiler::named(without_target(basename(path)))
}

/// Whether the list names any program.
pub fn has_programs(names: &[u8]) -> bool {
    each(names).next().is_some()
}

/// Whether the list names a program, either as it was invoked or by its file name. The file name
/// may carry a target triple, as in `x86_64-linux-gnu-as`.
fn has_program(names: &[u8], called: &[u8], path: &[u8]) -> bool {
    let (called, file) = (basename(called), basename(path));
    let is_meant = |name: &[u8]| name == called || name == file || name == without_target(file);
    each(names).any(is_meant)
}

fn each(names: &[u8]) -> impl Iterator<Item = &[u8]> {
    names.split(|byte| *byte == 0).filter(|name| !name.is_empty())
}

fn basename(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

/// Strips a leading `CPU-SYSTEM-ABI-` or `CPU-VENDOR-SYSTEM-ABI-`.
fn without_target(name: &[u8]) -> &[u8] {
    const SYSTEMS: [&[u8]; 3] = [b"linux", b"none", b"w64"];
    let is_system = |part: usize| {
        let part = name.split(|byte| *byte == b'-').nth(part);
        part.is_some_and(|part| SYSTEMS.contains(&part))
    };
    let parts = match (is_system(1), is_system(2)) {
        (_, true) => 4,
        (true, false) => 3,
        (false, false) => return name,
    };
    name.splitn(parts + 1, |byte| *byte == b'-').nth(parts).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_group_covers_compilers_that_are_not_named() {
        let of = |names: &str, called: &str, path: &str| {
            listing(names.as_bytes(), called.as_bytes(), path.as_bytes())
        };
        let group = |compiler| Some(Listing::Compiler(compiler));
        assert_eq!(of("@compilers\0", "cc", "/opt/bin/clang-19"), group(Compiler::Clang));
        assert_eq!(of("@compilers\0", "as", "/x86_64-linux-gnu-as"), group(Compiler::Assembler));
        assert_eq!(of("@compilers\0", "/usr/lib/ccache/clang", "/usr/bin/ccache"), None);
        assert_eq!(of("@compilers\0as\0", "as", "/usr/bin/as"), Some(Listing::Named));
        assert_eq!(of("cc1\0as\0", "clang", "/usr/bin/clang"), None);
    }

    #[test]
    fn a_program_has_several_names() {
        let names = b"cc1\0as\0gcc-14\0";
        for (called, path) in [
            ("/usr/bin/as", "/usr/bin/x86_64-linux-gnu-as"),
            ("x86_64-linux-gnu-as", "/usr/bin/x86_64-linux-gnu-as"),
            ("/opt/as", "/opt/x86_64-pc-linux-gnu-as"),
            (
                "/usr/libexec/gcc/x86_64-linux-gnu/14/cc1",
                "/usr/libexec/gcc/x86_64-linux-gnu/14/cc1",
            ),
            ("./compiler", "/home/user/cc1"),
            ("/usr/bin/x86_64-linux-gnu-gcc-14", "/usr/bin/x86_64-linux-gnu-gcc-14"),
        ] {
            assert!(has_program(names, called.as_bytes(), path.as_bytes()), "{called}");
        }
        for name in
            ["sh", "gas", "was", "a-b-as", "x86_64-linux-gnu-gcc-13", "x86_64-linux-gnu", ""]
        {
            assert!(!has_program(names, name.as_bytes(), name.as_bytes()), "{name}");
        }
        assert!(has_programs(names) && !has_programs(b""));
        assert!(!has_program(b"", b"as", b"/usr/bin/as"));
    }
}
