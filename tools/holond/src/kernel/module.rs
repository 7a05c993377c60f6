//! Loads the module, and diagnoses why it cannot be loaded.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

const DEVICE: &str = "/dev/holon";
/// Kernel features that the module can't do without; it checks again, this is for the message.
const FEATURES: [&str; 2] = ["CONFIG_DEVICE_PRIVATE", "CONFIG_CHECKPOINT_RESTORE"];
/// What modprobe says where the kernel does not know the key that a module is signed with.
const REJECTED: [&str; 2] = ["Key was rejected", "Operation not permitted"];

/// Whether it is loaded; a daemon of another release can't use it.
pub(crate) fn is_loaded() -> bool {
    Path::new("/sys/module/holon").exists()
}

/// Makes sure that the device is there; on failure, why it is not.
pub(crate) fn ensure() -> Result<(), String> {
    if Path::new(DEVICE).exists() {
        return Ok(());
    }
    let output = Command::new("modprobe").arg("holon").stdin(Stdio::null()).output();
    let said = match output {
        Ok(output) if output.status.success() && Path::new(DEVICE).exists() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("cannot run modprobe: {error}"),
    };
    let missing = missing_features();
    if !missing.is_empty() {
        return Err(format!(
            "this kernel was built without {}: boot a kernel that has these options",
            missing.join(", ")
        ));
    }
    if REJECTED.iter().any(|words| said.contains(words)) {
        return Err(format!(
            "{said}: with Secure Boot, the DKMS signing key must be enrolled: run `mokutil \
             --import /var/lib/dkms/mok.pub`, reboot, and confirm the key"
        ));
    }
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let said = if said.is_empty() { "/dev/holon did not appear".into() } else { said };
    let (release, version) = (release.trim(), env!("CARGO_PKG_VERSION"));
    Err(format!(
        "cannot load the holon module for kernel {release}: {said}; build it with `dkms install \
         holon/{version} -k {release}`, which also reports missing kernel features"
    ))
}

/// Features that the running kernel's configuration file lacks; none if there is no file.
fn missing_features() -> Vec<&'static str> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let Ok(text) = fs::read_to_string(format!("/boot/config-{}", release.trim())) else {
        return Vec::new();
    };
    let has = |name: &&str| text.lines().any(|line| line.strip_prefix(name) == Some("=y"));
    FEATURES.iter().copied().filter(|name| !has(name)).collect()
}
