//! Generates the `raw` module from `shim/kpi.h`, the interface between Rust and the shims.

use std::{env, path::PathBuf};

fn main() {
    let header = PathBuf::from("../shim/kpi.h");
    let bindings = bindgen::Builder::default()
        .header(header.display().to_string())
        .clang_arg("-D__BINDGEN__")
        // Only a change to an included header reruns this script, and not one to a C file.
        .parse_callbacks(Box::new(bindgen::CargoCallbacks::new()))
        .use_core()
        .layout_tests(false)
        .derive_default(true)
        .allowlist_item("kpi_.*|KPI_.*|kapi_event")
        .prepend_enum_name(false)
        .generate()
        .expect("kpi.h can be read");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    bindings.write_to_file(out.join("raw.rs")).expect("OUT_DIR can be written");
}
