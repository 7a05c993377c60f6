//! The running kernel, its headers, and the module for it.

use super::host::Host;
use super::report::Report;
use crate::host::mounts;
use crate::job::writes::RECORDED;
use crate::kernel::huge_pages::{self, Mode, FALLBACKS};
use crate::kernel::module::{self, series};
use std::path::Path;

/// The supported series. All after the last one are supported too.
const SUPPORTED: [(u32, u32); 3] = [(6, 18), (7, 0), (7, 2)];
pub(super) const OLDEST: (u32, u32) = SUPPORTED[0];
/// It exists if the kernel has `CONFIG_FANOTIFY`.
pub(super) const FANOTIFY: &str = "/proc/sys/fs/fanotify";
/// The first series without the fallback [`huge_pages::FALLBACK`].
const EVICTS_HUGE_PAGES: (u32, u32) = (7, 2);
const OTHER_KERNEL: &str = "install and boot another kernel; on Debian 13, `apt install -t \
                            trixie-backports linux-image-amd64 linux-headers-amd64`";

pub(super) fn check(host: &Host, report: &mut Report) {
    let release = host.release();
    if check_kernel(host, &release, report) {
        check_headers(host, &release, report);
        check_module(host, &release, report);
        check_remote_swap(host, &release, report);
        check_record_of_writes(host, report);
    }
}

fn is_supported(series: (u32, u32)) -> bool {
    SUPPORTED.contains(&series) || SUPPORTED.iter().all(|it| *it < series)
}

/// Returns whether a module can be built for it, as far as is known.
fn check_kernel(host: &Host, release: &str, report: &mut Report) -> bool {
    let (major, minor) = OLDEST;
    if series(release) < Some(OLDEST) {
        report.fail(
            "kernel",
            &format!("Linux {release} is older than {major}.{minor}"),
            OTHER_KERNEL,
        );
        return false;
    }
    let config =
        host.built_in_config.clone().or_else(|| module::configuration(&host.root, release));
    match config.as_deref().map(module::unmet_requirements) {
        Some(unmet) if !unmet.is_empty() => {
            report.fail("kernel", &format!("Linux {release} {}", unmet.join(", ")), OTHER_KERNEL);
            return false;
        }
        None if !host.is_module_loaded() => {
            let text = format!("the options of Linux {release} are neither in /boot nor in /proc");
            report.unknown("kernel", &text, "install its headers, which include them");
        }
        _ => report.ok("kernel", &format!("Linux {release} has all required options")),
    }
    if !host.is_module_loaded()
        && config.is_some_and(|it| module::needs_preemption(&host.root, &it))
    {
        report.fail("kernel", "the module loads only if it is preemptible", module::PREEMPT);
    }
    if series(release).is_some_and(|it| !is_supported(it)) {
        report.warn("kernel", "Holon has not been tested on this series", OTHER_KERNEL);
    }
    true
}

fn check_headers(host: &Host, release: &str, report: &mut Report) {
    // The package that follows upgrades is named after the flavour, as in cloud-amd64 or generic.
    let is_version = |part: &&str| part.starts_with(|it: char| it.is_ascii_digit());
    let flavour = Vec::from_iter(release.split('-').skip_while(is_version)).join("-");
    let later = if flavour.is_empty() { flavour } else { format!(" linux-headers-{flavour}") };
    let remedy = format!("run `apt install linux-headers-{release}{later}`");
    if host.has(&format!("/lib/modules/{release}/build/Module.symvers")) {
        report.ok("headers", "they are installed");
    } else if host.is_module_loaded() || host.modinfo.is_some() {
        report.warn("headers", "without them, DKMS cannot build the next release", &remedy);
    } else {
        report.fail("headers", "without them, DKMS cannot build the module", &remedy);
    }
}

fn check_module(host: &Host, release: &str, report: &mut Report) {
    let remedy = format!("install holon-dkms, and {}", module::build_advice(release));
    match (host.is_module_loaded(), host.modinfo.is_some()) {
        (false, false) => report.fail("module", "it is not built for this kernel", &remedy),
        (false, true) => report.ok("module", "it is built; holond loads it"),
        (true, false) => report.warn("module", "it is loaded, but not installed", &remedy),
        (true, true) => report.ok("module", "it is loaded"),
    }
    match host.text(FALLBACKS).as_deref() {
        Some("") => report.ok("fallbacks", "this kernel needs none"),
        Some(names) => {
            let names = Vec::from_iter(names.split_whitespace()).join(", ");
            let text = format!("on this kernel, some features are slower or limited: {names}");
            report.warn("fallbacks", &text, "none is needed; a newer kernel has fewer of these");
        }
        None if host.is_module_loaded() || host.modinfo.is_none() => {}
        None => {
            let remedy = "run `modprobe holon`, and check again";
            report.unknown("fallbacks", "only the loaded module can list them", remedy);
        }
    }
}

/// Reports the memory that remote swap has to leave alone.
fn check_remote_swap(host: &Host, release: &str, report: &mut Report) {
    let has_fallback = match host.text(FALLBACKS) {
        Some(names) => names.split_whitespace().any(|it| it == huge_pages::FALLBACK),
        None => series(release) < Some(EVICTS_HUGE_PAGES),
    };
    let (major, minor) = EVICTS_HUGE_PAGES;
    match Mode::of(&host.path(huge_pages::SETTINGS)) {
        _ if !has_fallback => {}
        Mode::Never => {}
        Mode::Advised => report.ok("swap", "remote swap skips memory that asks for huge pages"),
        Mode::Always => report.warn(
            "swap",
            "remote swap is off for most memory, because this kernel cannot safely evict from \
             mappings that may get transparent huge pages",
            &format!(
                "boot with transparent_hugepage=madvise and set no size of huge page to \
                 `always`, or use Linux {major}.{minor} or newer"
            ),
        ),
    }
}

/// Reports where the daemon cannot record which files a job writes.
fn check_record_of_writes(host: &Host, report: &mut Report) {
    let effect = "a job that is rolled back continues in a copy";
    let table = mounts::parse(&host.text("/proc/self/mountinfo").unwrap_or_default());
    let above = table.iter().filter(|it| Path::new("/home").starts_with(&it.mount_point));
    let kind = above.max_by_key(|it| &it.mount_point).map(|it| it.fs_type.as_str());
    if !host.has(FANOTIFY) {
        let text = format!(
            "without CONFIG_FANOTIFY, {effect}, and a drain misses jobs that share closed files"
        );
        report.warn("writes", &text, OTHER_KERNEL);
    } else if let Some(kind) = kind.filter(|it| !RECORDED.contains(it)) {
        let text = format!("they are not recorded in /home, which is on {kind}, so {effect}");
        report.warn("writes", &text, "none is needed; ext4, XFS and Btrfs have a record");
    } else {
        report.ok("writes", "the files that jobs write can be recorded");
    }
}

#[cfg(test)]
#[path = "kernel_tests.rs"]
mod tests;
