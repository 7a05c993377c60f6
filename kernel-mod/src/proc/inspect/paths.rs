//! Checks that another node could reopen a process's files by path.
//!
//! A regular file that fails this check can stay behind as a remote file. The working directory,
//! the executable, mapped files, open directories and `O_PATH` descriptors cannot, so they block
//! the migration, unless a mapped file has merely been deleted, or the process returns to the home.

use kapi::{
    fd::file_ref::{FileRef, Revalidate, MAY_EXEC, MAY_READ},
    Result,
};
use sched_migrate::eligible::Object;

use crate::proc::{
    object::{
        directory,
        fd::{
            copied, handle, kernel_file,
            opener::{Opener, Unreachable},
            path, terminal,
        },
        held,
    },
    types::{
        file::{is_proxy, is_writable_shared, writable_holonfs_file},
        outcome::Obstacles,
        tree::{Member, ProcessTree},
    },
};

/// Adds a blocker for each kind of file that cannot be reopened. May wait for a file server.
#[inline(never)]
pub(crate) fn check(tree: &ProcessTree, member: &Member, obstacles: &mut Obstacles) -> Result {
    let Member { snapshot, task, process, .. } = member;
    let outline = &snapshot.outline;
    // Such a process cannot move anyway, and its paths may lead through its own mounts.
    if outline.facts.other_namespaces != 0 || outline.root != outline.init_root {
        return Ok(());
    }
    let opener = Opener::new(task, process.job)?;
    let mut check = |object, file: &FileRef, may, fresh| {
        if copied::is_unnamed(tree, file) {
            return;
        }
        let is_mapped = matches!(object, Object::Executable | Object::Mapping(_));
        match opener.check(file, may, fresh) {
            // The target maps the home's open file instead.
            Some(Unreachable::Deleted)
                if is_mapped && handle::is_of_home(file, opener.is_at_home) => {}
            Some(Unreachable::Deleted)
                if object == Object::Directory && directory::is_carried(tree, member) => {}
            Some(Unreachable::Denied | Unreachable::Hidden) if held::is_at_target(tree, file) => {}
            Some(cause) => obstacles.add(cause.fact(object).about(object)),
            None => {}
        }
    };
    check(Object::Directory, &outline.cwd, MAY_EXEC, Revalidate::Always);
    check(Object::Executable, &snapshot.exe, MAY_READ, Revalidate::IfStale);
    let mut last = snapshot.exe.info();
    for (index, mapping) in (0..).zip(&snapshot.mappings) {
        let Some(file) = &mapping.file else { continue };
        let info = file.info();
        if copied::describe_mapped(tree, mapping).is_some() {
            check(Object::Mapping(index), file, path::may(&info), Revalidate::IfStale);
            continue;
        }
        // These are either carried or refused for what they are, whatever their path.
        let has_own_rule = is_writable_shared(mapping)
            || info.nameless != 0
            || writable_holonfs_file(mapping).is_some()
            || tree.sharing.segment(file).is_some();
        // The mappings of one library are adjacent, so this skips most repeated lookups.
        if !has_own_rule && (info.dev, info.ino) != (last.dev, last.ino) {
            check(Object::Mapping(index), file, MAY_READ, Revalidate::IfStale);
            last = info;
        }
    }
    for fd in &outline.fds {
        let info = fd.file.info();
        let is_named = path::has_path(&info)
            || fd.file.fifo().is_some()
            || kernel_file::can_be_looked_up(tree, &fd.file)
            || terminal::is_carried(tree, &fd.file);
        let needs_path = path::is_required(&info) || tree.is_relocation && is_named;
        let is_held = handle::is_directory_of_home(&fd.file) || held::is_bare_path(&fd.file);
        if needs_path && !(is_held && tree.returns_home) && !is_proxy(&fd.file) {
            check(Object::Descriptor(fd.fd), &fd.file, path::may(&info), Revalidate::Always);
        }
    }
    Ok(())
}
