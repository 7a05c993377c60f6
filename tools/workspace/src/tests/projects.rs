//! Runs with the real git, Python, make, CMake and Ninja.

use super::rig::{notes, sh, snapshot, tick, write, Rig};
use crate::report::Reason;
use crate::{outside_repository, OutsideRepository};

fn repository() -> Rig {
    let rig = Rig::new(&["a.c"]);
    let script = "git init -qb main; git add .; git commit -qm first
        git checkout -qb other; echo other >b.c; git add .; git commit -qm second
        git checkout -q main";
    sh(&rig.local, script);
    rig
}

#[test]
fn git_commands_that_only_read_are_quiet() {
    let rig = repository();
    write(&rig.local, "a.c", "edited");
    for _ in 0..2 {
        let back = rig.sh("git status; git diff; git log; git describe --always --dirty >version");
        assert!(back.messages("lab").is_empty() && back.is_complete(), "{back:?}");
    }
    let back = rig.sh("git config a.b c; git fetch -q . other:refs/remotes/up/other; touch built");
    assert_eq!(notes(&back), [(".git", Reason::Protected)]);
    assert!(!back.is_complete() && rig.held().is_none() && rig.local.join("built").exists());
}

#[test]
fn an_added_file_or_a_tag_is_kept_there() {
    let cases = [
        ("echo job >new; git add new; rm new", "git show :new"),
        ("git tag light", "git tag"),
        ("git tag -m text annotated", "git tag"),
    ];
    for (script, proof) in cases {
        let rig = repository();
        assert!(!rig.sh(script).is_complete(), "{script}");
        rig.push();
        assert_ne!(sh(&rig.held().expect("held").path(), proof), "", "{script}");
    }
}

#[test]
fn a_stash_a_commit_or_a_checkout_changes_nothing_here_and_is_kept_there() {
    let cases = [
        ("git stash -qu", "git stash list"),
        ("git commit -qam job", "git log --grep job"),
        ("git checkout -qf other", "cat b.c"),
    ];
    for (script, proof) in cases {
        let rig = repository();
        write(&rig.local, "a.c", "edited");
        write(&rig.local, "untracked", "work");
        let before = snapshot(&rig.local);
        let back = rig.sh(script);
        assert!(!back.is_complete(), "{script}: {back:?}");
        let mut after = snapshot(&rig.local);
        after.retain(|path, _| !path.starts_with(".holon-conflicts"));
        assert!(after == before, "{script}");
        rig.push();
        assert_ne!(sh(&rig.held().expect("held").path(), proof), "", "{script}");
    }
}

#[test]
fn a_submodule_that_the_job_checks_out_works_in_the_next_run() {
    let (rig, library) = (repository(), repository());
    let git = "git -c protocol.file.allow=always";
    let add = format!("{git} submodule -q add {} dep; git commit -qm dep", library.local.display());
    sh(&rig.local, &format!("{add}; git submodule -q deinit dep; rm -rf .git/modules"));
    for _ in 0..3 {
        let back = rig.sh(&format!("{git} submodule -q update --init; git -C dep status"));
        assert!(back.is_complete() && rig.held().is_none(), "{back:?}");
    }
    assert_eq!(rig.read("dep/a.c"), "a.c");
}

#[test]
fn a_repository_that_is_not_sent_is_found() {
    let rig = repository();
    sh(&rig.local, "mkdir sub; git worktree add -q ../tree other");
    assert_eq!(outside_repository(&rig.local), None);
    let named = OutsideRepository::Named(rig.local.join(".git/worktrees/tree"));
    assert_eq!(outside_repository(&rig.local.with_file_name("tree")), Some(named));
    let above = OutsideRepository::Above(rig.local.clone());
    assert_eq!(outside_repository(&rig.local.join("sub")), Some(above));
}

#[test]
fn a_virtual_environment_of_the_job_works_in_the_next_run() {
    const USE: &str = ".venv/bin/python -c 'import sys; assert sys.prefix.endswith(\".venv\")'";
    for rules in ["", ".venv/\n"] {
        let rig = Rig::new(&[]);
        write(&rig.local, ".holonignore", rules);
        assert!(rig.sh("python3 -m venv --without-pip .venv").is_complete());
        assert!(rig.sh(USE).messages("lab").is_empty());
        if rules.is_empty() {
            sh(&rig.local, USE);
        }
    }
}

const CMAKE: &str = "cmake_minimum_required(VERSION 3.16)
project(p NONE)
add_custom_command(OUTPUT text.h DEPENDS text.txt COMMAND cp ${CMAKE_SOURCE_DIR}/text.txt text.h)
add_custom_target(text ALL DEPENDS text.h)
";

#[test]
fn cmake_builds_an_edit_that_was_made_during_the_run() {
    for (generator, rules) in [("Ninja", ""), ("Ninja", "build/"), ("Unix Makefiles", "build/")] {
        let rig = Rig::new(&["text.txt"]);
        write(&rig.local, "CMakeLists.txt", CMAKE);
        write(&rig.local, ".holonignore", rules);
        let (_, back) = rig.run(|dir| {
            tick();
            write(&rig.local, "text.txt", "edited");
            sh(dir, &format!("cmake -G '{generator}' -B build; cmake --build build"));
        });
        assert!(back.is_complete(), "{back:?}");
        // A run that builds nothing must not hide the edit from the next.
        rig.sh("true");
        let back = rig.sh("cmake --build build; grep edited build/text.h");
        assert!(back.messages("lab").is_empty(), "{generator} {rules}: {back:?}");
        rig.run(|dir| {
            let output = sh(dir, "cmake --build build");
            assert!(!output.contains("Generating"), "{generator} {rules}: {output}");
        });
    }
}

#[test]
fn a_local_ninja_builds_an_edit_that_was_made_during_the_run() {
    let rig = Rig::new(&["in"]);
    let rules = "rule cp\n command = cp $in $out\n restat = 1\nbuild out: cp in\n";
    write(&rig.local, "build.ninja", rules);
    rig.run(|dir| {
        tick();
        write(&rig.local, "in", "edited");
        tick();
        sh(dir, "ninja");
    });
    assert_eq!(rig.read("out"), "in");
    sh(&rig.local, "ninja");
    assert_eq!(rig.read("out"), "edited");
}

#[test]
fn a_local_build_during_the_run_is_older_than_what_it_was_built_from() {
    let compile = "echo 'const char *s =' \\\"$$(cat $<)\\\" ';' | gcc -xc -c -o $@ -";
    let cases = [
        ("prog: table.h\n\tcp $< $@\n".to_owned(), "prog"),
        (format!("%.o: %.h\n\t{compile}\n"), "table.o"),
        (format!("build/%.o: %.h\n\tmkdir -p build; {compile}\n"), "build/table.o"),
    ];
    for (makefile, target) in cases {
        let rig = Rig::new(&["table.h", "source"]);
        write(&rig.local, "Makefile", makefile + "copy: source\n\tcp $< $@\n");
        write(&rig.local, ".holonignore", "build/\n");
        rig.run(|dir| {
            sh(dir, "echo regenerated >table.h; make copy");
            tick();
            write(&rig.local, "source", "edited");
            sh(&rig.local, &format!("make {target}"));
            tick();
        });
        let check =
            format!("make {target} copy; grep -q regenerated {target}; grep -q edited copy");
        sh(&rig.push().1.path(), &check);
        sh(&rig.local, &check);
    }
}

#[test]
fn a_file_that_may_have_been_built_during_the_run_is_named() {
    let rig = Rig::new(&["table.h"]);
    write(&rig.local, "Makefile", "%.txt: %.h\n\tcp $< $@\n");
    let (_, back) = rig.run(|dir| {
        tick();
        sh(&rig.local, "make table.txt");
        write(dir, "table.h", "regenerated");
    });
    assert_eq!(notes(&back), [("table.txt", Reason::MaybeStale)]);
    assert!(back.is_complete());
}
