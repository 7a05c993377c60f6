//! Builds the module (`module`, in the guest root) and the tools (`tools`, on the host), and packs
//! them (`packages`) for the guests.

mod module;
mod packages;
mod programs;
mod purposes;
pub(crate) mod released;
pub(crate) mod tools;

use std::fs::File;
use std::path::PathBuf;
use std::thread;
use std::time::SystemTime;

use anyhow::{anyhow, Context, Result};
use holon_packages::contents;
pub(crate) use module::prefer_incremental;
use module::Variant;
pub(crate) use programs::{compiler, counter_plugin};
pub(crate) use purposes::{choose, last_purpose, Purpose};
use purposes::{guest_dir, purpose, tools_dir};

use crate::host::{self, Consent};
use crate::image::disk::{self, Image};
use crate::image::template::{self, Shape};
use crate::image::{root, Kernel};
use crate::place::{self, Key};

/// Builds the guests' image and the packages to install in them, as far as they are not cached.
pub(crate) fn all(consent: Consent) -> Result<(Image, Vec<PathBuf>)> {
    with_template(consent, None)
}

/// Like [`all`], and meanwhile boots the template for guests of this shape. Most steps of a first
/// build can use only one CPU, so the three independent chains of them run side by side.
pub(crate) fn with_template(
    consent: Consent,
    shape: Option<Shape>,
) -> Result<(Image, Vec<PathBuf>)> {
    host::prepare(consent)?;
    let _lock = lock()?;
    let (image, module, programs) = thread::scope(|scope| {
        let programs = scope.spawn(host_side);
        let image = disk::ensure()?;
        let boot = shape.map(|shape| {
            let booted = Image { slab_debug: shape.has_slab_debug, ..image.clone() };
            scope.spawn(move || template::plain(&booted, shape))
        });
        let module = module::build(&image.root, Variant::Shipped)?;
        boot.map(join).transpose()?;
        anyhow::Ok((image, module, join(programs)?))
    })?;
    let guest = packages::of_guest(&module, &image.root.kernel, &programs);
    let dir = guest_dir(purpose());
    packages::pack(&guest, &dir)?;
    // It is the last build even if nothing had to be packed.
    File::open(dir)?.set_modified(SystemTime::now())?;
    Ok((image, last()?))
}

/// Keeps other runs out of this checkout's `target`.
fn lock() -> Result<File> {
    let repo = Key::default().add(place::repo().as_os_str().as_encoded_bytes()).finish();
    place::lock(&format!("build-{repo}"))
}

/// The three packages as users get them, with the module's source for DKMS.
pub(crate) fn for_users() -> Result<Vec<PathBuf>> {
    let _lock = lock()?;
    let objects = module::objects(&root::ensure()?)?;
    let source = contents::for_users(&place::repo(), &tools::build(purpose())?.tools, &objects)?;
    packages::pack(&source, &packages_dir().join("users"))
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().unwrap_or_else(|_| Err(anyhow!("a build thread panicked")))
}

/// What the host's own compilers make: packs the tools, and gives the programs for scenarios.
fn host_side() -> Result<Vec<(String, PathBuf)>> {
    // The root and the module take longer, so they get priority over the tools. The nice value
    // affects only the calling thread and what it starts.
    const NICE: i32 = 4;
    rustix::process::nice(NICE)?;
    let built = tools::build(purpose())?;
    let mut programs = thread::scope(|scope| {
        let programs = (purpose() == Purpose::Tests).then(|| scope.spawn(programs::build));
        packages::pack(&packages::of_tools(&built.tools), &tools_dir(purpose()))?;
        programs.map_or(Ok(Vec::new()), join)
    })?;
    programs.extend(built.tests);
    Ok(programs)
}

/// The module with its self-tests, for the one scenario that wants it.
pub(crate) fn selftest_module() -> Result<PathBuf> {
    let _lock = lock()?;
    module::build(&disk::ensure()?.root, Variant::SelfTest)
}

/// The image with the previous kernel, and the self-test module for it.
pub(crate) fn for_previous_kernel() -> Result<(Image, PathBuf)> {
    for_kernel(Kernel::Previous, Variant::SelfTest)
}

/// The image with the oldest kernel that Holon supports, and the module for it.
pub(crate) fn for_oldest_kernel() -> Result<(Image, PathBuf)> {
    for_kernel(Kernel::Linux6_18, Variant::Shipped)
}

fn for_kernel(kernel: Kernel, variant: Variant) -> Result<(Image, PathBuf)> {
    let _lock = lock()?;
    let image = disk::ensure_with(kernel)?;
    let module = module::build(&image.root, variant)?;
    Ok((image, module))
}

/// The packages of the last build, as they are.
pub(crate) fn last() -> Result<Vec<PathBuf>> {
    let mut packages = Vec::new();
    for dir in [tools_dir(purpose()), guest_dir(purpose())] {
        packages.extend(packages::in_folder(&dir).with_context(|| dir.display().to_string())?);
    }
    Ok(packages)
}

fn packages_dir() -> PathBuf {
    place::repo().join("target/guest-packages")
}
