//! Tells the module where page faults allocate transparent huge pages.
//!
//! On a kernel with the fallback [`FALLBACK`], remote swap is safe only in the other mappings. The
//! module cannot read these settings, and assumes [`Mode::Always`] until it is told.

use crate::host::tasks;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

pub(crate) const SETTINGS: &str = "/sys/kernel/mm/transparent_hugepage";
pub(crate) const FALLBACKS: &str = "/proc/sys/holon/fallbacks";
pub(crate) const FALLBACK: &str = "small_pages";
const PARAMETER: &str = "/sys/module/holon/parameters/thp_mode";
/// sysfs reports no change of the settings.
const POLL_TIME: Duration = Duration::from_secs(1);

/// The mappings in which a fault may allocate a huge page. The numbers are the module's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Never = 0,
    /// Those with `MADV_HUGEPAGE`.
    Advised = 1,
    /// All without `MADV_NOHUGEPAGE`.
    Always = 2,
}

impl Mode {
    /// The widest mode of any page size. What cannot be read counts as [`Self::Always`].
    pub(crate) fn of(settings: &Path) -> Self {
        let widest = || {
            let sizes = match fs::read_dir(settings) {
                // The kernel has no transparent huge pages.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::Never),
                sizes => sizes?,
            };
            let inherited = Self::read(settings, Self::Always)?;
            let mut widest = Self::Never;
            for size in sizes {
                let size = size?;
                if size.file_name().as_encoded_bytes().starts_with(b"hugepages-") {
                    widest = widest.max(Self::read(&size.path(), inherited)?);
                }
            }
            io::Result::Ok(widest)
        };
        widest().unwrap_or(Self::Always)
    }

    fn read(directory: &Path, inherited: Self) -> io::Result<Self> {
        let text = match fs::read_to_string(directory.join("enabled")) {
            // Only shared memory can have pages of this size.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::Never),
            text => text?,
        };
        Ok(match text.split(['[', ']']).nth(1) {
            Some("never") => Self::Never,
            Some("madvise") => Self::Advised,
            Some("inherit") => inherited,
            _ => Self::Always,
        })
    }
}

/// Keeps the module up to date from now on, if it needs that.
pub(crate) fn follow() {
    let fallbacks = fs::read_to_string(FALLBACKS).unwrap_or_default();
    if !fallbacks.split_whitespace().any(|it| it == FALLBACK) {
        return;
    }
    tasks::spawn(|| {
        let mut told = None;
        loop {
            let mode = Mode::of(Path::new(SETTINGS));
            if told.replace(mode) != Some(mode) {
                tell(mode);
            }
            thread::sleep(POLL_TIME);
        }
    });
}

fn tell(mode: Mode) {
    if let Err(error) = fs::write(PARAMETER, (mode as u8).to_string()) {
        log::error!("cannot set {PARAMETER}: {error}");
    }
    if mode == Mode::Always {
        log::warn!(
            "remote swap leaves most memory alone while transparent huge pages are always \
             enabled; see `holond check`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_setting_of_any_size_counts() -> io::Result<()> {
        for (top, pmd, smaller, expected) in [
            ("always", "inherit", "never", Mode::Always),
            ("madvise", "inherit", "never", Mode::Advised),
            ("never", "inherit", "inherit", Mode::Never),
            ("always", "never", "never", Mode::Never),
            ("never", "inherit", "always", Mode::Always),
            ("never", "madvise", "never", Mode::Advised),
            ("future", "inherit", "never", Mode::Always),
        ] {
            let settings = tempfile::tempdir()?;
            let set = |name: &str, value: &str| {
                fs::create_dir_all(settings.path().join(name))?;
                fs::write(settings.path().join(name).join("enabled"), format!("a [{value}] b\n"))
            };
            set("", top)?;
            set("hugepages-2048kB", pmd)?;
            set("hugepages-64kB", smaller)?;
            fs::create_dir(settings.path().join("hugepages-8kB"))?;
            assert_eq!(Mode::of(settings.path()), expected, "{top} {pmd} {smaller}");
            assert_eq!(Mode::of(&settings.path().join("absent")), Mode::Never);
            assert_eq!(Mode::of(&settings.path().join("enabled")), Mode::Always);
        }
        Ok(())
    }
}
