//! A workspace with unfetched results, as releases have stored it.

use std::fs;
use std::path::Path;

use super::rig::{set_mtime, write, Rig};
use crate::index::Index;
use crate::slot::INDEX;
use crate::times::SECOND;
use crate::{JobState, Workspaces};

fn leave(dir: &Path) {
    let rig = Rig { server: Workspaces::new(dir.into()), ..Rig::new(&["source"]) };
    write(&rig.local, ".holonignore", "object\n");
    rig.run(|path| write(path, "object", "built"));
    // An edit that looks older than the object gets a later time, which the index records.
    write(&rig.local, "source", "edited");
    set_mtime(&rig.local, "source", SECOND);
    let (_, workspace) = rig.push();
    workspace.hold("8").expect("hold");
    write(&workspace.path(), "result", "42");
    drop(workspace);
    rig.server.release_unchanged(&|_| JobState::Ended);
}

#[test]
fn unfetched_results_are_found() {
    holon_simkit::samples::check("workspaces", leave, |dir| {
        let server = Workspaces::new(dir.into());
        let listed = server.list();
        let [only] = &listed[..] else { panic!("{listed:?}") };
        assert_eq!((&*only.directory, &only.jobs[..]), ("project", &["8".to_owned()][..]));
        assert!(only.has_only_copy);
        let path = server.find("8").expect("find").expect("held").path();
        assert_eq!(fs::read_to_string(path.join("result")).expect("read"), "42");
        let index = Index::load(&dir.join(&only.name).join(INDEX)).expect("index");
        assert!(index.pair(b"source").client.is_version());
        assert!(index.raised.contains_key(&b"source"[..]));
    });
}
