//! Which `nodes.toml` a scenario runs with.

use crate::instance::control::Balance;

/// The scenarios that test the configuration of a cluster that began with release 0.1.0. There,
/// only the jobs that ask for it are balanced, and a drain or a shutdown carries nothing unless it
/// is told to. Other scenarios use `--no-balance` and `--no-carry` where they need that.
const UNPACKAGED: [&str; 3] = ["drain-operation", "reboot", "upgrade-without-log"];

/// That of a new installation, unless the scenario is listed above. A change restarts all daemons.
pub(super) fn of(scenario: &str) -> Balance {
    match UNPACKAGED.contains(&scenario) {
        true => Balance::Asked,
        false => Balance::All,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::guests;

    #[test]
    fn only_the_listed_scenarios_have_another_configuration() {
        assert_eq!((of("reboot"), of("reboot-carried")), (Balance::Asked, Balance::All));
        for name in UNPACKAGED {
            assert!(guests::names().any(|it| it == name), "remove {name} from UNPACKAGED");
        }
    }
}
