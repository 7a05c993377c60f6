//! The module's Rust part, built ahead: who installs the DKMS package needs no Rust.
//!
//! `requirements.sh` refuses kernels whose configuration it does not fit. Only the padding of
//! functions may differ: there is one object for each that kernels have.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{ensure, Context, Result};

use crate::run;

/// `CONFIG_FUNCTION_PADDING_BYTES` of all kernels that Debian builds for amd64.
const PADDINGS: &[u32] = &[16];

/// Builds the objects, with some options for rustc, and gives the folder that has them: `OBJECTS`
/// of the module's Makefile.
pub fn objects(repo: &Path, flags: &[String]) -> Result<PathBuf> {
    has_libclang()?;
    let work = repo.join("target/module-objects");
    let objects = work.join("rust");
    if objects.exists() {
        fs::remove_dir_all(&objects)?;
    }
    fs::create_dir_all(&objects).with_context(|| format!("create {}", objects.display()))?;
    for padding in PADDINGS {
        let out = work.join(padding.to_string());
        let mut make = Command::new("make");
        make.args(["-s", "-C"]).arg(repo.join("kernel-mod")).args(["object", "KDIR="]);
        make.arg(format!("PADDING={padding}")).arg(format!("OUT={}", out.display()));
        make.arg(format!("CARGO_TARGET={}", work.join("cargo").display()));
        make.arg(format!("RUSTFLAGS_MORE={}", flags.join(" ")));
        let status = make.status().with_context(|| format!("run {make:?}"))?;
        ensure!(status.success(), "the module's Rust part does not build: {make:?}: {status}");
        let object = objects.join(format!("holon_rust-{padding}.o"));
        fs::copy(out.join("holon_rust.o"), &object)?;
    }
    Ok(objects)
}

/// Without it bindgen fails only after minutes of building, and names no package.
fn has_libclang() -> Result<()> {
    let known = run::output(Command::new("/sbin/ldconfig").arg("-p"))?;
    let is_it = |name: &str| name.starts_with("libclang") && !name.starts_with("libclang-cpp");
    ensure!(
        std::env::var_os("LIBCLANG_PATH").is_some() || known.split_whitespace().any(is_it),
        "libclang is missing, which reads the module's headers: `apt install libclang1`"
    );
    Ok(())
}

/// Rust's own source, of which `core` and `alloc` are built for the kernel.
pub(crate) fn rust() -> Result<PathBuf> {
    let sysroot = run::output(Command::new("rustc").args(["--print", "sysroot"]))?;
    let source = Path::new(sysroot.trim()).join("lib/rustlib/src/rust");
    ensure!(
        source.join("library/Cargo.lock").exists(),
        "{} is missing, which the module needs: `rustup component add rust-src`, or with Debian's \
         own Rust `apt install rust-src`",
        source.display()
    );
    Ok(source)
}
