//! Keeps the build for `up` apart from that for tests.

use std::path::PathBuf;
use std::sync::OnceLock;

use super::packages_dir;

/// What the guests' packages are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Scenarios, benchmarks and the demo, which run test programs in the guests.
    #[default]
    Tests,
    /// A cluster that a person is waiting for. It gets only Holon, with a module without LTO.
    Trial,
}

/// What this process was told to build for.
static PURPOSE: OnceLock<Purpose> = OnceLock::new();

/// Chooses the purpose of all builds of this process, once.
pub(crate) fn choose(purpose: Purpose) {
    PURPOSE.get_or_init(|| purpose);
}

pub(super) fn purpose() -> Purpose {
    *PURPOSE.get_or_init(Purpose::default)
}

/// The purpose of the last build for this kernel.
pub(crate) fn last_purpose() -> Purpose {
    let built = |purpose| guest_dir(purpose).metadata().and_then(|it| it.modified()).ok();
    match built(Purpose::Trial) > built(Purpose::Tests) {
        true => Purpose::Trial,
        false => Purpose::Tests,
    }
}

/// The directory of the module and the test programs. Each kernel and purpose has its own, so that
/// a build for one does not delete the packages that a run on another is about to install.
pub(super) fn guest_dir(purpose: Purpose) -> PathBuf {
    let kind = match purpose {
        Purpose::Tests => "guest",
        Purpose::Trial => "trial",
    };
    packages_dir().join(format!("{kind}-{}", crate::image::kernel().word()))
}

/// The same for `holond` and `clusterctl`, which do not depend on the kernel.
pub(super) fn tools_dir(purpose: Purpose) -> PathBuf {
    packages_dir().join(match purpose {
        Purpose::Tests => "tools",
        Purpose::Trial => "tools-for-trial",
    })
}
