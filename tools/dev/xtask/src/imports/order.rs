//! The layers of `kernel-mod/src`, which `docs/internals/architecture.md` describes.

/// Folders and their modules. Each module may use only those after it.
pub(super) const LAYERS: &[(&str, &[&str])] = &[
    (
        "",
        &[
            "lifecycle",
            "subsystems",
            "control",
            "proc",
            "fs",
            "remote_fd",
            "rswap",
            "postcopy",
            "pager",
            "job",
            "net",
            "base",
        ],
    ),
    (
        "proc/",
        &[
            "subsystem",
            "file_hooks",
            "ioctl",
            "driver",
            "exec",
            "terminal",
            "guard",
            "migrate",
            "placement",
            "dump",
            "restore",
            "inspect",
            "surrogate",
            "object",
            "runtime",
            "types",
        ],
    ),
];

/// The imports that may point up, each with its reason.
pub(super) const EXCEPTIONS: &[(&str, &str)] = &[
    // The registry lists every subsystem. Lower layers deliver messages, page faults and other
    // events through it without knowing the receiver.
    ("base/subsystem", "subsystems"),
];
