//! Which `nodes.toml` a scenario runs with.

use crate::instance::control::Balance;

/// The scenarios in which only the jobs that ask for it are balanced, and a drain carries nothing
/// unless it is told to. Most move processes by hand and check where those are, or why they cannot
/// move. Remove a name once its scenario has passed with the packaged configuration, and add one
/// only for a test of this one.
const UNPACKAGED: &str = "
    attacker bad-input balance-desktop balance-family balance-files balance-holds
    balance-intercepted balance-learned balance-learned-killed balance-memory balance-ps
    balance-spread build build-node-killed build-trace busy-node-is-heard checkpoint-file-kinds
    compare-directories-1 compare-directories-2 compare-files compare-os-1 compare-os-2
    compare-polling compare-signals compare-sockets-1 compare-sockets-2 compare-sockets-3
    compare-sockets-4 compare-stress-data compare-stress-ipc compare-stress-memory
    compare-stress-names compare-subprocess-1 compare-subprocess-2 compare-subprocess-3
    compare-terminals drain drain-operation drain-orphan drain-quorum failed-move-mapper
    failed-return far-memory files-attacker files-cache files-cache-compiler files-cache-headers
    files-cases files-coherence files-cut-off files-events files-frozen files-home-killed
    files-locks files-long-twins files-process-state files-quota files-revoked files-shared-memory
    files-shortcuts files-strangers files-twins files-twins-faults files-walkers hand-off-bad-link
    hand-off-cut-link hand-off-slow-link hand-off-target-killed home-address home-daemon-killed
    home-displaced-interrupted home-displaced-limits home-displaced-power-cut home-displaced-return
    home-drain home-files home-libraries home-move home-node-killed home-objects
    home-objects-ordinary home-refused home-sockets-refused home-sockets-saved home-state
    home-terminal home-upgrade impostor impostor-sealed install job-callers job-commands
    job-daemon-restarted job-exec job-logout job-metrics job-names kill-mid-move
    limits-daemon-restarted limits-ends-told limits-futex-waits limits-home-killed limits-logs
    limits-long-commands limits-out-of-memory limits-pool limits-slice-stopping limits-sparse
    load-killed memory-exhausted memory-full memory-lost-restart memory-moved-off memory-nowhere
    memory-only-victim memory-refused move-between-kernels move-calls move-counter move-device-node
    move-find move-huge move-many-mappings move-mapping-requests move-pattern move-pipeline
    move-refused move-signals move-stopped move-task-work-fallback move-vector node-killed
    node-killed-batch place-by-need place-cargo place-lto place-ninja places-given-up
    places-home-first places-looked-at places-memory places-mounted places-pids places-replaced
    places-temporary pressure reboot reboot-out-of-time refused-by-state refused-by-target
    refused-causes refused-forked-size refused-job-control refused-namespaces refused-privileged
    remote-files rights-from-home rights-kept same-about-itself same-clock same-descriptors
    same-groups same-mappings same-on-more-cpus same-report same-self-view same-usage
    source-asked-twice source-killed speed-file-pages speed-start speed-stream speed-stream-forked
    suite-adopted suite-late-node suite-most-threads suite-objects suite-parent-dies suite-samples
    suite-threads suite-trees suite-two-users swap-bad-link swap-cut-heals swap-cut-stays
    swap-drained swap-given-up swap-holder-short swap-job-limit swap-memory swap-moved swap-mtu
    swap-round-trip swap-small-pages-fallback swap-two-copies threads-discard threads-discard-huge
    threads-map threads-scan threads-served tree-drain tree-kept-away tree-killed tree-moved-on
    tree-numbers tree-scattered tree-signals tree-split tree-stuck trust-callers trust-confinement
    trust-encryption trust-leave trust-limits trust-names upgrade-mirror
    upgrade-release upgrade-results upgrade-service upgrade-without-log vfork-refused volume-care
    volume-disk volume-io-error volume-mirror wireguard
";

/// That of a new installation, unless the scenario is listed above. A change restarts all daemons.
pub(super) fn of(scenario: &str) -> Balance {
    match UNPACKAGED.split_whitespace().any(|name| name == scenario) {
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
        assert_eq!((of("drain"), of("drain-anew")), (Balance::Asked, Balance::All));
        for name in UNPACKAGED.split_whitespace() {
            assert!(guests::names().any(|it| it == name), "remove {name} from UNPACKAGED");
        }
    }
}
