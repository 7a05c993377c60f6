//! The guest's disk, kernel and initramfs, made of the root and the recipe's overlay of files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{bail, Context, Result};
use serde::{Deserialize, Serialize};

use super::{extras, initramfs, root};
use crate::build::compiler;
use crate::place::{self, Key};
use crate::ui::Step;
use crate::{environment, host, process};

/// Counts changes of this file that change the image.
const VERSION: &str = "4";
/// The disk's size; blocks that nothing was written to take no room.
const DISK_GB: u32 = 8;
/// The paths that a lean disk lacks. The module is built in the root itself.
const TOOLCHAIN: &str = "usr/bin/cargo usr/bin/rust* usr/lib/rustlib usr/src/rustc-* \
    usr/lib/*/librustc_driver* usr/lib/*/libLLVM* usr/lib/*/libclang*";
/// Removes the sources that only the module's build reads. They are 40% of the files that a node
/// lists before a job's home can move. A scenario reads `prctl.h`, and `holond check` looks for
/// `Module.symvers`.
const REMOVE_SOURCES: &str = "rm -rf usr/src/rustc-*; find usr/src/linux-headers-* -depth \
    ! -name prctl.h ! -name Module.symvers '(' ! -type d -o -empty ')' -delete";

/// The paths below `/etc/systemd` that are masked. Each unit costs an emulated boot a second or
/// two, and each generator costs that at every reload too. Scenarios start NFS when they need it.
const MASKED: &str = "system-generators/nfs-server-generator \
    system-generators/systemd-getty-generator \
    system-generators/systemd-gpt-auto-generator \
    system-generators/systemd-hibernate-resume-generator \
    system-generators/systemd-rc-local-generator system-generators/systemd-run-generator \
    system-generators/systemd-ssh-generator system-generators/systemd-system-update-generator \
    system-generators/systemd-sysv-generator system-generators/systemd-tpm2-generator \
    system/multi-user.target.wants/nfs-client.target \
    system/multi-user.target.wants/nfs-server.service \
    system/multi-user.target.wants/rpcbind.service system/remote-fs.target.wants/nfs-client.target \
    system/dev-hugepages.mount system/dracut-shutdown.service system/e2scrub_reap.service \
    system/getty-static.service system/modprobe@.service system/sys-fs-fuse-connections.mount \
    system/sys-kernel-config.mount system/systemd-pstore.service";

/// What the guests have on their disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Contents {
    /// The root without the kernel's headers and the Rust toolchain, which is over a third of it.
    Lean,
    /// The whole root.
    #[default]
    Whole,
    /// The root with the large packages of the long scenarios, but without the kernel's headers.
    Preloaded,
}

/// What this process was told to use.
static CONTENTS: OnceLock<Contents> = OnceLock::new();

/// Chooses the disk of all guests of this process. The first choice holds.
pub(crate) fn choose_contents(contents: Contents) {
    CONTENTS.get_or_init(|| contents);
}

fn contents() -> Contents {
    *CONTENTS.get_or_init(Contents::default)
}

/// What QEMU needs to boot a guest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Image {
    /// The folder with all of it.
    pub dir: PathBuf,
    /// Its name in the cache.
    pub key: String,
    /// The root that it was made of.
    pub root: root::Root,
    /// Whether its kernel boots with slab debugging and KFENCE.
    #[serde(default)]
    pub slab_debug: bool,
    /// What its disk has.
    #[serde(default)]
    pub contents: Contents,
}

impl Image {
    /// Kernel parameters that detect memory corruption, by Rust code too, which KASAN does not
    /// instrument. Red zones and poison catch bad writes, and KFENCE samples bad reads.
    ///
    /// A debugged cache has no fast path, so only those are listed from which the module allocates
    /// or whose objects it keeps. The flag U is left out because it walks the stack each time.
    pub(crate) fn debug_args(&self) -> &'static str {
        match self.slab_debug {
            true => {
                " slab_debug=FZP,kmalloc-*,holon*,cred,pid*,task_struct,mm_struct,TCP*,UNIX* \
                 kfence.sample_interval=50"
            }
            // This kernel has no NFS, and a failed unit would fail the boot.
            false if super::kernel().is_small() => {
                " systemd.mask=proc-fs-nfsd.mount systemd.mask=run-rpc_pipefs.mount \
                 systemd.mask=nfs-server.service systemd.mask=nfs-client.target"
            }
            false => "",
        }
    }

    /// The disk; only ever the base of overlays.
    pub(crate) fn disk(&self) -> PathBuf {
        self.dir.join("disk.raw")
    }

    /// The kernel.
    pub(crate) fn kernel(&self) -> PathBuf {
        self.dir.join("vmlinuz")
    }

    /// The initramfs.
    pub(crate) fn initramfs(&self) -> PathBuf {
        self.dir.join("initramfs.cpio")
    }
}

/// The key pair that guests let in, made once per cache.
pub(crate) fn ssh_key() -> Result<PathBuf> {
    let path = place::cache()?.join("ssh/id_ed25519");
    let _lock = place::lock("ssh")?;
    if !path.exists() {
        fs::create_dir_all(place::cache()?.join("ssh"))?;
        let mut command = Command::new("ssh-keygen");
        command.args(["-q", "-t", "ed25519", "-N", "", "-C", "holon-testbed", "-f"]).arg(&path);
        process::output(&mut command)?;
    }
    Ok(path)
}

/// The image of the present recipe, made if it is not there.
pub(crate) fn ensure() -> Result<Image> {
    ensure_of(super::root_with(super::kernel())?, index_module, contents())
}

/// The image with this kernel, whichever was chosen.
pub(crate) fn ensure_with(kernel: super::Kernel) -> Result<Image> {
    ensure_of(super::root_with(kernel)?, index_module, Contents::Whole)
}

/// The same of a plain machine.
pub(crate) fn ensure_plain() -> Result<Image> {
    ensure_of(root::ensure_plain()?, |_| Ok(()), Contents::Whole)
}

/// The image with the kernel that a plain machine gets when it upgrades.
pub(crate) fn ensure_upgraded_plain() -> Result<Image> {
    ensure_of(super::kernels::upgraded_plain()?, |_| Ok(()), Contents::Whole)
}

fn ensure_of(
    root: root::Root,
    prepare: fn(&root::Root) -> Result<()>,
    contents: Contents,
) -> Result<Image> {
    let public_key = ssh_key()?.with_extension("pub");
    let recipe = place::recipe();
    let mut key = Key::default();
    key.add(VERSION).add(MASKED).add(&root.key).add(&root.kernel);
    key.add_tree(&recipe.join("overlay"))?.add_tree(&recipe.join("init"))?;
    key.add_tree(&recipe.join(initramfs::STALE_INT3))?;
    match contents {
        Contents::Lean => key.add(TOOLCHAIN).add(REMOVE_SOURCES),
        Contents::Whole => &mut key,
        Contents::Preloaded => key.add(extras::PRELOADED).add(REMOVE_SOURCES),
    };
    let key = key.add_tree(&public_key)?.finish();
    let dir = place::cache()?.join(format!("image-{key}"));
    let image = Image { dir, key, root, slab_debug: false, contents };
    let _lock = place::lock("image")?;
    if !image.dir.exists() {
        host::require_root("making the guest's disk")?;
        prepare(&image.root)?;
        make(&image)?;
    }
    Ok(image)
}

/// Removes all images and templates: they belong to roots that are about to go.
pub(crate) fn discard() -> Result<()> {
    let _lock = place::lock("image")?;
    for entry in fs::read_dir(place::cache()?)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("image-") || name.starts_with("template-") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn make(image: &Image) -> Result<()> {
    let step = Step::start("make the guest's disk and initramfs (once)");
    let root = &image.root.path;
    let half_made = image.dir.with_extension("part");
    if half_made.exists() {
        fs::remove_dir_all(&half_made)?;
    }
    fs::create_dir_all(&half_made)?;

    make_reachable(root)?;

    let boot = root.join("boot");
    fs::copy(boot.join(format!("vmlinuz-{}", image.root.kernel)), half_made.join("vmlinuz"))
        .context("copy the kernel")?;
    initramfs::write(&image.root, &half_made.join("initramfs.cpio"))?;

    let disk = half_made.join("disk.raw");
    let copy = half_made.join("root");
    match image.contents {
        Contents::Lean => link_without(root, &copy, TOOLCHAIN)?,
        Contents::Whole => link_without(root, &copy, "")?,
        Contents::Preloaded => extras::preload(root, &copy)?,
    }
    if image.contents != Contents::Whole {
        remove_sources(&copy)?;
    }
    mask_unused(&copy)?;
    write_disk(&copy, "root", &disk)?;
    root::remove(&copy)?;
    fs::rename(&half_made, &image.dir)?;
    step.done();
    Ok(())
}

/// Applies [`MASKED`]. This must not be a root that other images are made of.
pub(super) fn mask_unused(root: &Path) -> Result<()> {
    let mask = r#"cd "$0"; for it; do mkdir -p "${it%/*}"; ln -sfn /dev/null "$it"; done"#;
    let mut command = Command::new("sh");
    command.args(["-ec", mask]).arg(root.join("etc/systemd")).args(MASKED.split_whitespace());
    process::output(&mut command).map(drop)
}

/// Creates `copy` with hard links to the files of a root, except those that match `patterns`.
fn link_without(root: &Path, copy: &Path, patterns: &str) -> Result<()> {
    let script = format!(r#"cp -al "$0" "$1"; cd "$1"; rm -rf {patterns}"#);
    process::output(Command::new("sh").args(["-ec", &script]).arg(root).arg(copy)).map(drop)
}

/// Applies [`REMOVE_SOURCES`]. This must not be a root that other images are made of.
fn remove_sources(root: &Path) -> Result<()> {
    process::output(Command::new("sh").args(["-ec", REMOVE_SOURCES]).current_dir(root)).map(drop)
}

/// Adds what the testbed needs to boot a root and log in: the overlay, the keys and the user.
pub(super) fn make_reachable(root: &Path) -> Result<()> {
    // The overlay's modes become those of the guest's `/`, `/etc` and `/usr`.
    environment::with_usual_modes(&place::recipe().join("overlay"), |overlay| {
        let mut copy = Command::new("cp");
        process::output(
            copy.args(["-a", "--no-preserve=ownership"]).arg(overlay.join(".")).arg(root),
        )
    })?;
    let ssh_dir = root.join("root/.ssh");
    fs::create_dir_all(&ssh_dir)?;
    fs::copy(ssh_key()?.with_extension("pub"), ssh_dir.join("authorized_keys"))?;
    process::output(Command::new("chown").args(["-R", "0:0"]).arg(&ssh_dir))?;
    process::output(Command::new("chmod").args(["-R", "go="]).arg(&ssh_dir))?;
    process::output(Command::new("ssh-keygen").args(["-A", "-f"]).arg(root))?;
    let id: String = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    fs::write(root.join("etc/machine-id"), id.replace('-', ""))?;
    fs::write(root.join("etc/hostname"), "template\n")?;
    // Newer than /usr, so that the first boot does not rebuild what depends on it.
    for stamp in ["etc/.updated", "var/.updated"] {
        fs::write(root.join(stamp), "")?;
    }
    add_user(root)
}

pub(super) fn write_disk(root: &Path, label: &str, disk: &Path) -> Result<()> {
    let mke2fs = ["/usr/sbin/mke2fs", "/sbin/mke2fs"]
        .into_iter()
        .find(|p| fs::exists(p).is_ok_and(|found| found));
    let Some(mke2fs) = mke2fs else { bail!("mke2fs (e2fsprogs) is missing") };
    process::output(
        Command::new(mke2fs)
            .args(["-q", "-F", "-t", "ext4", "-m", "0", "-L", label, "-E", "lazy_itable_init=1"])
            .args(["-O", "^metadata_csum_seed,^orphan_file", "-d"])
            .arg(root)
            .arg(disk)
            .arg(format!("{DISK_GB}G")),
    )?;
    Ok(())
}

/// The ordinary user whose jobs the scenarios run.
fn add_user(root: &Path) -> Result<()> {
    if has_user(root)? {
        return Ok(());
    }
    let mut command = Command::new("chroot");
    command.arg(root).args(["useradd", "-m", "-u", "1000", "-s", "/bin/bash", "user"]);
    process::output(&mut command).map(drop)
}

fn has_user(root: &Path) -> Result<bool> {
    Ok(fs::read_to_string(root.join("etc/passwd"))?.lines().any(|it| it.starts_with("user:")))
}

/// Puts the module into the kernel's index before there is one: installing it is much quicker then.
fn index_module(root: &root::Root) -> Result<()> {
    let library = root.path.join("usr/lib/modules").join(&root.kernel);
    let placeholder = library.join("updates/holon.ko");
    fs::create_dir_all(library.join("updates"))?;
    let source = r#"const char name[] __attribute__((section(".modinfo"))) = "name=holon";"#;
    let source_path = root.path.join("tmp/holon.c");
    fs::write(&source_path, source)?;
    process::output(compiler()?.arg("-c").arg(&source_path).arg("-o").arg(&placeholder))?;
    process::output(Command::new("chroot").arg(&root.path).arg("depmod").arg(&root.kernel))?;
    fs::remove_file(source_path)?;
    fs::remove_file(placeholder)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_directory_is_not_yet_a_user() -> Result<()> {
        let root = tempfile::tempdir()?;
        ["etc", "home/user"].iter().try_for_each(|it| fs::create_dir_all(root.path().join(it)))?;
        for (passwd, is_there) in [("root:x:0\n", false), ("root:x:0\nuser:x:1000\n", true)] {
            fs::write(root.path().join("etc/passwd"), passwd)?;
            assert_eq!(has_user(root.path())?, is_there);
        }
        Ok(())
    }

    #[test]
    fn only_the_copy_loses_the_toolchain() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let (root, copy) = (dir.path().join("root"), dir.path().join("copy"));
        let files = ["usr/bin/gcc", "usr/bin/rustc", "usr/lib/x86_64-linux-gnu/libLLVM.so.19.1"];
        for file in files.map(|file| root.join(file)) {
            fs::create_dir_all(file.parent().context("no parent")?)?;
            fs::write(file, "")?;
        }
        link_without(&root, &copy, TOOLCHAIN)?;
        assert_eq!(files.map(|file| root.join(file).exists()), [true; 3]);
        assert_eq!(files.map(|file| copy.join(file).exists()), [true, false, false]);
        Ok(())
    }

    #[test]
    fn the_example_and_the_checked_headers_outlast_the_other_sources() -> Result<()> {
        let root = tempfile::tempdir()?;
        let files = ["zlib-1/a.c", "linux-headers-1/uapi/prctl.h", "linux-headers-1/net/tcp.h"];
        let files = files.map(|file| root.path().join("usr/src").join(file));
        for file in &files {
            fs::create_dir_all(file.parent().context("no parent")?)?;
            fs::write(file, "")?;
        }
        remove_sources(root.path())?;
        assert_eq!(files.map(|file| file.exists()), [true, true, false]);
        assert!(!root.path().join("usr/src/linux-headers-1/net").exists());
        Ok(())
    }
}
