use super::*;

fn offences(sources: &[(&str, &str)], exceptions: &[(&str, &str)]) -> Vec<String> {
    let file = |(name, text): &(&str, &str)| File::new(&format!("src/{name}.rs"), text);
    let files: Vec<_> = sources.iter().map(file).collect();
    let layers = &[("", "high low")];
    let rules = Rules {
        root: "src/",
        is_c: false,
        layers,
        exceptions,
        confines_cycles: true,
        cycle_limits: &[("low/", 3)],
    };
    let found = check_against(&files, &rules);
    found.into_iter().map(|offence| offence.what).collect()
}

#[test]
fn an_import_that_points_up_needs_an_exception() {
    let sources = [("high", "use crate::low;"), ("low/mod", "fn f() { super::high::g() }")];
    assert_eq!(offences(&sources, &[]), ["uses high, which is in a higher layer"]);
    assert!(offences(&sources, &[("low", "high")]).is_empty());
}

#[test]
fn tests_may_use_any_layer() {
    let inline = ("low", "mod tests { use crate::high::f; }");
    assert!(offences(&[("high", ""), inline, ("low/tests", "use crate::high;")], &[]).is_empty());
}

#[test]
fn the_lists_must_match_the_code() {
    assert_eq!(
        offences(&[("new", "")], &[("low", "high")]),
        ["low does not use high: remove the exception", "new belongs to no layer: add one"]
    );
}

#[test]
fn a_cycle_must_stay_in_one_folder() {
    assert!(offences(&[("low", "pub use a::A;"), ("low/a", "use super::B;")], &[]).is_empty());
    let sources = [
        ("low/a", "use super::b; fn f() { b::c::g() }"),
        ("low/b", "pub mod c;"),
        ("low/b/c", "use crate::low::a::f;"),
    ];
    let expected =
        ["low/b/c", "low/a"].map(|to| format!("uses {to} in a cycle that crosses folders"));
    assert_eq!(offences(&sources, &[]), expected);
}

#[test]
fn a_cycle_has_a_limited_size() {
    let ring = |last| {
        let steps = [("low/a", "use super::b;"), ("low/b", "use super::c;"), ("low/c", last)];
        offences(&[&steps[..], &[("low/d", "use super::a;")]].concat(), &[])
    };
    assert!(ring("use super::a;").is_empty());
    assert_eq!(ring("use super::d;"), ["more than 3 files form a cycle: low/a low/b low/c low/d"]);
}

#[test]
fn calls_in_c_follow_the_same_rules() {
    let offences = |sources: &[(&str, &str, &str)]| {
        let file = |(name, head, body): &(&str, &str, &str)| {
            File::new(&format!("c/{name}.c"), &format!("{head}\n{{\n\t{body}\n}}\n"))
        };
        let files: Vec<_> = sources.iter().map(file).collect();
        let layers = &[("", "fs+net base")];
        let rules = Rules {
            root: "c/",
            is_c: true,
            layers,
            exceptions: &[],
            confines_cycles: true,
            cycle_limits: &[],
        };
        Vec::from_iter(check_against(&files, &rules).into_iter().map(|offence| offence.what))
    };
    let a = ("fs/a", "struct file *a(int one,\n\t       int two)", "b();");
    assert!(offences(&[a, ("net/b", "int b(void)", "/* a() */")]).is_empty());
    assert!(offences(&[a, ("net/b", "static int b(void)", "a();")]).is_empty());
    assert_eq!(
        offences(&[a, ("net/b", "int b(void)", "hook = a;")]),
        ["net/b", "fs/a"].map(|to| format!("uses {to} in a cycle that crosses folders"))
    );
    let low = ("base/b", "int b(void)", "a();");
    assert_eq!(offences(&[a, low]), ["uses fs/a, which is in a higher layer"]);
}
