//! Builds the result of `sysinfo` from the text of `/proc/meminfo` and `/proc/loadavg`. The kernel
//! exports neither the call nor all of its counters.

/// A `struct sysinfo` of x86-64, as words. The first is the uptime.
pub type Sysinfo = [u64; 14];

/// Parses the two files, and leaves the uptime 0.
pub fn parse(meminfo: &[u8], loadavg: &[u8]) -> Option<Sysinfo> {
    const SIZES: [&str; 6] =
        ["MemTotal:", "MemFree:", "Shmem:", "Buffers:", "SwapTotal:", "SwapFree:"];
    const LOAD_SCALE: u64 = 1 << 16;
    let words = |text| core::str::from_utf8(text).ok().map(str::split_ascii_whitespace);
    let number = |digits: &str| digits.parse::<u64>().ok();
    let (mut info, mut fields) = (Sysinfo::default(), words(loadavg)?);
    let [_uptime, one, five, fifteen, sizes @ .., tasks, _high, _free_high, unit] = &mut info;
    for load in [one, five, fifteen] {
        let (whole, fraction) = fields.next()?.split_once('.')?;
        let hundredths = number(whole)?.checked_mul(100)?.checked_add(number(fraction)?)?;
        *load = hundredths.checked_mul(LOAD_SCALE)? / 100;
    }
    for (size, name) in sizes.iter_mut().zip(SIZES) {
        *size = number(words(meminfo)?.skip_while(|it| *it != name).nth(1)?)?.checked_mul(1024)?;
    }
    *tasks = number(fields.next()?.split_once('/')?.1)? & u64::from(u16::MAX);
    *unit = 1;
    Some(info)
}

#[cfg(test)]
mod tests {
    use super::super::{
        check,
        tests::{syscall, MOVED, UNBALANCED},
        Forward, Verdict,
    };
    use super::*;

    const MEMINFO: &[u8] = b"MemTotal:  8 kB\nMemFree: 4 kB\nBuffers: 1 kB\nSwapTotal: 3 kB\n\
        SwapFree: 0 kB\nShmem: 2 kB\nShmemHugePages: 9 kB\n";
    const LOADAVG: &[u8] = b"1.50 0.25 0.00 2/65540 77\n";

    #[test]
    fn fields_have_the_kernels_order_and_units() {
        let wanted = [0, 0x1_8000, 0x4000, 0, 8192, 4096, 2048, 1024, 3072, 0, 4, 0, 0, 1];
        assert_eq!(parse(MEMINFO, LOADAVG), Some(wanted));
    }

    #[test]
    fn missing_and_oversized_fields_are_rejected() {
        assert_eq!(parse(b"MemTotal: 8 kB\n", LOADAVG), None);
        assert_eq!(parse(MEMINFO, b"18446744073709551615.00 0.00 0.00 1/1 1"), None);
    }

    #[test]
    fn the_call_never_takes_a_process_home() {
        let call = syscall("sysinfo", &[]);
        assert_eq!(check(&call, &MOVED), Verdict::Forward(Forward::Sysinfo));
        assert_eq!(check(&call, &UNBALANCED), Verdict::Local);
    }
}
