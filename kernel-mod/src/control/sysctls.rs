//! The sysctls directly under `/proc/sys/holon`.

use kapi::{
    sysctl::{Entry, Table, TextFn, Value},
    Result,
};

use super::held;
use crate::{
    base::{log_level, node},
    net,
};

static CPU_FEATURES: TextFn = |out| {
    let _ = write!(out, "{}", kapi::task::current::instruction_sets());
};
static FALLBACKS: TextFn = kapi::module::write_fallbacks;
static HELD: TextFn = held::text;
static INCARNATION: TextFn = |out| {
    let _ = write!(out, "{}", node::incarnation());
};
static SLOT: TextFn = |out| {
    let _ = match net::own_slot() {
        Some(slot) => write!(out, "{slot}"),
        None => out.write_str("none"),
    };
};
/// 1 while the module intercepts system calls on this node, and otherwise 0.
static SYSCALL_PROBE: TextFn = |out| {
    let _ = write!(out, "{}", u8::from(kapi::task::syscall_guard::is_probing()));
};
/// 1 while it intercepts those of the process that reads this file, and otherwise 0.
static SYSCALL_PROBE_SELF: TextFn = |out| {
    let _ = write!(out, "{}", u8::from(kapi::task::syscall_guard::probes_caller()));
};
static WIRE: TextFn = |out| {
    let _ = match net::endpoint() {
        Some(wire) => write!(out, "{wire}"),
        None => out.write_str("none"),
    };
};

pub(crate) fn table() -> Result<Table> {
    let tunable = |name, value, min, max| Entry { name, value: Value::Tunable(value, min, max) };
    Table::new(
        c"holon",
        &[
            Entry { name: c"cpu_features", value: Value::Text(&CPU_FEATURES) },
            Entry { name: c"fallbacks", value: Value::Text(&FALLBACKS) },
            Entry { name: c"held", value: Value::Text(&HELD) },
            Entry { name: c"incarnation", value: Value::Secret(&INCARNATION) },
            Entry { name: c"slot", value: Value::Text(&SLOT) },
            Entry { name: c"syscall_probe", value: Value::Text(&SYSCALL_PROBE) },
            Entry { name: c"syscall_probe_self", value: Value::Text(&SYSCALL_PROBE_SELF) },
            Entry { name: c"wire", value: Value::Text(&WIRE) },
            tunable(c"log_level", &log_level::LOG_LEVEL, 0, 5),
            #[cfg(feature = "selftest")]
            Entry { name: c"try_lock", value: Value::Text(&super::selftest::TRY_LOCK) },
            #[cfg(feature = "selftest")]
            Entry { name: c"work_items", value: Value::Text(&super::selftest::WORK_ITEMS) },
            #[cfg(feature = "selftest")]
            tunable(c"fail_program_in", &kapi::fault_injection::FAIL_PROGRAM_IN, 0, 1 << 32),
            #[cfg(feature = "selftest")]
            tunable(c"starve_killed", &kapi::fault_injection::STARVE_KILLED, 0, 1),
        ],
    )
}
