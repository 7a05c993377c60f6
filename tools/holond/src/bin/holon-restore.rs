//! The restore helper that the module executes in a surrogate when its process returns.

use clap::Parser;

/// Restore a returning process in place of its surrogate. Run only by the kernel module.
#[derive(Parser)]
#[command(version)]
struct Args {
    /// The ID of the process image, in hexadecimal.
    #[arg(long, value_parser = hexadecimal)]
    image: u64,
    /// Descriptor of /dev/holon.
    #[arg(long)]
    fd: i32,
}

fn hexadecimal(text: &str) -> Result<u64, std::num::ParseIntError> {
    u64::from_str_radix(text.trim_start_matches("0x"), 16)
}

fn main() {
    let args = Args::parse();
    holond::restore_helper::run_at_home(args.image, args.fd)
}
