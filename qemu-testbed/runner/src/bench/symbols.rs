//! Finds the module and the function to which an address of a guest's kernel belongs.

use std::collections::BTreeMap;
use std::ops::Range;

/// The layout of one guest's kernel.
#[derive(Debug, Default)]
pub(super) struct Symbols {
    holon: Range<u64>,
    functions: BTreeMap<u64, String>,
}

impl Symbols {
    /// Prints the input of [`Self::parse`]. Listing the functions takes seconds.
    pub(super) fn command(with_functions: bool) -> &'static str {
        match with_functions {
            true => "cat /proc/modules /proc/kallsyms",
            false => "cat /proc/modules",
        }
    }

    pub(super) fn parse(text: &str) -> Self {
        let hex = |word: &str| u64::from_str_radix(word.trim_start_matches("0x"), 16).ok();
        let (mut symbols, mut starts) = (Self::default(), Vec::new());
        for line in text.lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [name, size, _, _, "Live", start, ..] => {
                    let (Some(start), Ok(size)) = (hex(start), size.parse::<u64>()) else {
                        continue;
                    };
                    starts.push(start);
                    if name == "holon" {
                        symbols.holon = start..start + size;
                    }
                }
                [address, "t" | "T" | "w" | "W", name, ..] => {
                    symbols.functions.extend(hex(address).map(|it| (it, name.to_owned())));
                }
                _ => {}
            }
        }
        // A module's size includes its data, which is elsewhere, so other code may follow sooner.
        let next = starts.into_iter().filter(|start| *start > symbols.holon.start);
        symbols.holon.end = next.fold(symbols.holon.end, u64::min);
        symbols
    }

    pub(super) fn is_holon(&self, address: u64) -> bool {
        self.holon.contains(&address)
    }

    pub(super) fn function(&self, address: u64) -> Option<&str> {
        self.functions.range(..=address).next_back().map(|(_, name)| name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holons_code_ends_where_the_next_module_begins() {
        let symbols = Symbols::parse(
            "holon 8192 0 - Live 0xffffffffc0100000 (OE)\n\
             dummy 4096 0 - Live 0xffffffffc0101000\n\
             ffffffffc0100010 t holon_send\t[holon]\n\
             ffffffffc0100020 d holon_table\t[holon]",
        );
        assert!(symbols.is_holon(0xffff_ffff_c010_0fff));
        assert!(!symbols.is_holon(0xffff_ffff_c010_1000));
        assert_eq!(symbols.function(0xffff_ffff_c010_0030), Some("holon_send"));
        assert_eq!(symbols.function(0), None);
    }
}
