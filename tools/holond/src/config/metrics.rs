//! The `[metrics]` table, which turns on the HTTP endpoint for Prometheus.

use super::table::{Lined, Source, Table};
use std::net::SocketAddr;

/// The address to listen on, if there is one.
pub(super) fn read(source: &mut Source<'_>, mut table: Table<'_>) -> Option<SocketAddr> {
    let listen = table.text(source, "listen");
    table.finish(source);
    let Lined { line, value } = listen?;
    let address = value.trim().parse().ok().filter(|it: &SocketAddr| it.port() != 0);
    if address.is_none() {
        let wanted = "an IP address and a port, such as \"0.0.0.0:9788\" or \"[::1]:9788\"";
        source.faults.push(line, format!("listen is \"{value}\", but must be {wanted}"));
    }
    address
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn metrics_are_off_unless_there_is_a_valid_address() {
        let parse = |lines: &str| {
            let node = "[[node]]\nslot=0\nname=\"a\"\naddr=\"10.0.0.1\"";
            let text = format!("[holon]\nencryption=\"plain\"\n{node}\n{lines}\n");
            Config::parse(&text, "a").map(|config| config.metrics).map_err(|it| it.to_string())
        };
        assert_eq!(parse(""), Ok(None));
        assert_eq!(parse("[metrics]\nlisten=\"[::]:9788\""), Ok("[::]:9788".parse().ok()));
        for wrong in ["9788", ":9788", "0.0.0.0", "0.0.0.0:0"] {
            let error = parse(&format!("[metrics]\nlisten=\"{wrong}\"")).expect_err(wrong);
            assert!(error.contains("an IP address and a port"), "{error}");
        }
    }
}
