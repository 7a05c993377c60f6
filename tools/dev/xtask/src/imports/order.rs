//! The layers of the module and of `holond`, which `docs/internals/architecture.md` describes.

use super::Rules;

pub(super) const CRATES: &[Rules<'_>] = &[
    Rules {
        root: "kernel-mod/src/",
        layers: MODULE,
        exceptions: MODULE_EXCEPTIONS,
        confines_cycles: true,
    },
    Rules {
        root: "tools/holond/src/",
        layers: DAEMON,
        exceptions: DAEMON_EXCEPTIONS,
        confines_cycles: false,
    },
];

const MODULE: &[(&str, &[&str])] = &[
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

const MODULE_EXCEPTIONS: &[(&str, &str)] = &[
    // The registry lists every subsystem. Lower layers deliver messages, page faults and other
    // events through it without knowing the receiver.
    ("base/subsystem", "subsystems"),
];

const DAEMON: &[(&str, &[&str])] = &[];

const DAEMON_EXCEPTIONS: &[(&str, &str)] = &[
    // The configuration contains WireGuard's key and network types.
    ("config", "wireguard"),
    ("config/parse", "wireguard"),
    // `holond check` asks whether the module is loaded.
    ("config/check", "kernel/module"),
];
