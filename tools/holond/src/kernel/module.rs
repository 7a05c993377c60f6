//! Loads the module, and diagnoses why it cannot be loaded.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

const DEVICE: &str = "/dev/holon";
const SIG_ENFORCE: &str = "/sys/module/module/parameters/sig_enforce";
const LOCKDOWN: &str = "/sys/kernel/security/lockdown";
/// Kernel options that the module requires. They are checked here only to explain a failure.
const FEATURES: [&str; 2] = ["CONFIG_DEVICE_PRIVATE", "CONFIG_CHECKPOINT_RESTORE"];

/// Whether the module is loaded, even if it is of another release.
pub(crate) fn is_loaded() -> bool {
    Path::new("/sys/module/holon").exists()
}

/// Loads the module if necessary. The error explains why it is unavailable.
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
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let facts = Facts {
        missing_features: missing_features(),
        is_installed: is_installed(),
        needs_signature: needs_signature(&read(SIG_ENFORCE), &read(LOCKDOWN)),
    };
    Err(diagnosis(&facts, &said, release.trim()))
}

/// What is known about the system after loading has failed. The exit status of modprobe does not
/// identify the error, and its message is only passed on to the user.
#[derive(Default)]
struct Facts {
    missing_features: Vec<&'static str>,
    /// Whether the module has been built for the running kernel.
    is_installed: bool,
    needs_signature: bool,
}

fn diagnosis(facts: &Facts, stderr: &str, release: &str) -> String {
    if !facts.missing_features.is_empty() {
        return format!(
            "this kernel was built without {}: boot a kernel that has these options",
            facts.missing_features.join(", ")
        );
    }
    let why = if stderr.is_empty() { "/dev/holon did not appear" } else { stderr };
    if facts.is_installed && facts.needs_signature {
        return format!(
            "{why}: this kernel loads only signed modules. With Secure Boot, the DKMS signing \
             key must be enrolled: run `mokutil --import /var/lib/dkms/mok.pub`, reboot, and \
             confirm the key"
        );
    }

    let version = env!("CARGO_PKG_VERSION");
    format!(
        "cannot load the holon module for kernel {release}: {why}; build it with `dkms install \
         holon/{version} -k {release}`, which also reports missing kernel features"
    )
}

fn is_installed() -> bool {
    let output =
        Command::new("modprobe").args(["--dry-run", "holon"]).stdin(Stdio::null()).output();
    output.is_ok_and(|output| output.status.success())
}

/// Decides from the contents of [`SIG_ENFORCE`] and [`LOCKDOWN`], which marks its mode with
/// brackets.
fn needs_signature(sig_enforce: &str, lockdown: &str) -> bool {
    let is_locked_down =
        lockdown.split_whitespace().any(|it| it.starts_with('[') && it != "[none]");
    sig_enforce.trim() == "Y" || is_locked_down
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_facts_decide_and_not_the_message() {
        let blames_key = |is_installed, needs_signature, stderr| {
            let text = diagnosis(
                &Facts { is_installed, needs_signature, ..Facts::default() },
                stderr,
                "7.3",
            );
            assert!(text.contains(stderr), "{text}");
            text.contains("mokutil")
        };
        assert!(blames_key(true, true, "Schlüssel abgelehnt"));
        assert!(!blames_key(true, false, "Operation not permitted"));
        assert!(!blames_key(false, true, "Key was rejected"));
        let facts = Facts { missing_features: vec![FEATURES[0]], ..Facts::default() };
        assert!(diagnosis(&facts, "", "7.3").contains(FEATURES[0]));
    }

    #[test]
    fn lockdown_requires_signatures_too() {
        assert!(needs_signature("Y\n", ""));
        assert!(needs_signature("N\n", "none [integrity] confidentiality\n"));
        assert!(!needs_signature("N\n", "[none] integrity confidentiality\n"));
        assert!(!needs_signature("", ""));
    }
}
