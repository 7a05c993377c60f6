//! The eligibility rules for the address space.

use ckpt::object::vma::Writers;
use kapi::{
    fd::file_ref::{self, FileRef},
    mm::vm_flags,
    task::Mapping,
};
use sched_migrate::{
    eligible::{Fact, Object},
    table::Table,
};

use super::{Context, Findings};
use crate::proc::{
    object::{
        fd::{copied, handle, io_uring, path::TMPFS_MAGIC},
        stores,
    },
    types::{file::is_writable_shared, process::ProcessSnapshot, sharing},
};

const DEVICE: u64 = vm_flags::PFNMAP | vm_flags::IO | vm_flags::MIXEDMAP;

pub(super) fn check(snapshot: &ProcessSnapshot, context: Context<'_>, findings: &mut Findings<'_>) {
    findings.note(Object::Process, &[(Fact::TooManyMappings, snapshot.too_many_mappings)]);
    let (exe, tree) = (&snapshot.exe, context.tree);
    let is_lost = exe.info().unlinked != 0 && !handle::is_of_home(exe, tree.is_at_home);
    findings.note(Object::Executable, &[(Fact::PathDeleted, is_lost)]);
    let mut verdicts = Verdicts::default();
    for (index, mapping) in (0..).zip(&snapshot.mappings).filter(|(_, it)| !it.special) {
        let is_ring = io_uring::mapping(snapshot, mapping).is_some();
        let has = |bits: u64| mapping.flags & bits != 0;
        let facts = [
            (Fact::MappingSealed, has(vm_flags::SEALED)),
            (Fact::ShadowStack, has(vm_flags::SHADOW_STACK)),
            (Fact::ProtectionKey, has(vm_flags::PKEY)),
            (Fact::MappingKind, mapping.file.is_none() && !mapping.anon),
            (Fact::HugePages, has(vm_flags::HUGETLB)),
            (Fact::UserFaultMapping, has(vm_flags::UFFD)),
            (Fact::DeviceMapping, has(DEVICE) && !is_ring),
        ];
        findings.note(Object::Mapping(index), &facts);
        let is_carried = is_ring
            || sharing::segment(mapping, &tree.sharing).is_some()
            || mapping.file.as_ref().is_some_and(|file| copied::applies_to(tree, file));
        // The file behind these two kinds adds nothing to what was just reported.
        let file =
            mapping.file.as_ref().filter(|_| !is_carried && !has(DEVICE | vm_flags::HUGETLB));
        match file.and_then(|file| verdicts.of(mapping, file, context)) {
            Some(fact @ Fact::SysvMemory) => findings.note(Object::Job, &[(fact, true)]),
            Some(fact) => findings.note(Object::Mapping(index), &[(fact, true)]),
            None => {}
        }
    }
}

/// Caches [`backing`] by open file and [`is_writable_shared`]. For shared memory and shared files
/// it searches all mappings of the tree, and may send a request to the home.
#[derive(Default)]
struct Verdicts(Table<(usize, bool), Option<Fact>>);

impl Verdicts {
    fn of(&mut self, mapping: &Mapping, file: &FileRef, context: Context<'_>) -> Option<Fact> {
        if is_writable_shared(mapping) && stores::writers(context.tree, file) == Writers::Uncached {
            return stores::uncached_blocker(context.tree, context.member, mapping);
        }
        if stores::reads_foreign_stores(context.tree, mapping, file) {
            return Some(Fact::SharedOutside);
        }
        let key = (file.identity(), is_writable_shared(mapping));
        if let Some(known) = self.0.get(key) {
            return *known;
        }
        let verdict = backing(mapping, file, context);
        if handle::is_mapped_by_id(mapping) {
            // Without memory for the entry, the check is merely repeated.
            let _ = self.0.insert(key, verdict);
        }
        verdict
    }
}

/// Why the target could not map the same file again.
fn backing(mapping: &Mapping, file: &FileRef, context: Context<'_>) -> Option<Fact> {
    let info = file.info();
    let has_path = info.nameless == 0 && info.unlinked == 0;
    if info.kind != file_ref::KIND_REGULAR {
        return Some(Fact::DeviceMapping);
    }
    let Context { tree, member, .. } = context;
    let is_of_home = handle::is_of_home(file, tree.is_at_home);
    if info.nameless != 0 && is_of_home {
        return stores::memory_blocker(tree, member, file);
    }
    if file.is_attached_segment() {
        return Some(Fact::SysvMemory);
    }
    if !is_writable_shared(mapping) {
        let fact = if info.nameless != 0 { Fact::MappingNameless } else { Fact::MappingDeleted };
        return (!has_path && !is_of_home).then_some(fact);
    }
    if is_of_home || has_path || info.magic != TMPFS_MAGIC {
        return stores::blocker(tree, member, file);
    }
    Some(match () {
        () if tree.sharing.is_too_large(file) => Fact::SharedTooLarge,
        () if tree.sharing.is_open(file) && !tree.is_used_outside(file) => Fact::SharedOpen,
        () => Fact::SharedOutside,
    })
}
