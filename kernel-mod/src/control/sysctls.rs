//! The sysctls directly under `/proc/sys/holon`.

use kapi::{
    sysctl::{Entry, Table, TextFn, Value},
    Result,
};

use super::held;
use crate::{
    base::{log_level::LOG_LEVEL, node},
    net,
};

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
static WIRE: TextFn = |out| {
    let _ = match net::wire() {
        Some(wire) => write!(out, "{wire}"),
        None => out.write_str("none"),
    };
};

pub(crate) fn table() -> Result<Table> {
    Table::new(
        c"holon",
        &[
            Entry { name: c"held", value: Value::Text(&HELD) },
            Entry { name: c"incarnation", value: Value::Secret(&INCARNATION) },
            Entry { name: c"slot", value: Value::Text(&SLOT) },
            Entry { name: c"syscall_probe", value: Value::Text(&SYSCALL_PROBE) },
            Entry { name: c"wire", value: Value::Text(&WIRE) },
            Entry { name: c"log_level", value: Value::Knob(&LOG_LEVEL, 0, 5) },
            #[cfg(feature = "selftest")]
            Entry { name: c"try_lock", value: Value::Text(&super::selftest::TRY_LOCK) },
            #[cfg(feature = "selftest")]
            Entry {
                name: c"fail_program_in",
                value: Value::Knob(&kapi::fault_injection::FAIL_PROGRAM_IN, 0, 1 << 32),
            },
            #[cfg(feature = "selftest")]
            Entry {
                name: c"starve_killed",
                value: Value::Knob(&kapi::fault_injection::STARVE_KILLED, 0, 1),
            },
        ],
    )
}
