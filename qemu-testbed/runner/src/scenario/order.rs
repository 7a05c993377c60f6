//! The scenarios of each type of cluster, in the order in which they run.
//!
//! They share the cluster, so each must leave it as it found it: all nodes up, and none of its
//! processes running.

use super::{
    address, attacker, bad_input, balance, build, busy_node, compare, drain, everyday, exported,
    failed_return, failover, far_memory, fence, files, guide, hand_off, held, home, impostor,
    install, job, join, kill_mid_move, laptop, lend, lend_home, limits, load_killed, memory, moves,
    node_killed, place, places, pressure, queue, reboot, refused, remote_files, rights, runtime,
    same, saving, service, service_commands, service_faults, service_network, service_nodes,
    service_updates, siting, soak, sockets, software, source_killed, speed, store, stored, suite,
    swap, tandem_redis, terminal, threads, tree, trust, upgrade, upgrade_state, vfork_refused, via,
    volume, wireguard,
};
use crate::build::released::{self, PREVIOUS, V0_2_0};
use crate::support::module::build_selftest;
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::play;
use crate::support::upgrades::build_other_release;

/// Scenarios for a cluster that uses WireGuard.
pub(crate) const ENCRYPTED: &[Scenario] = &[
    long("wireguard", wireguard::run),
    long("impostor-sealed", impostor::encrypted),
    long("volume-reboot", volume::repair::reboot),
];

/// Scenarios for a cluster whose first node has eight CPUs in two NUMA nodes.
pub(crate) const WIDE: &[Scenario] =
    &[long("same-on-more-cpus", same::restored::more_cpus), long("pressure", pressure::build)];

/// Scenarios for a cluster whose nodes have different CPUs.
pub(crate) const MIXED: &[Scenario] = &[
    long("move-cpus-round-trip", moves::cpus::round_trip),
    long("move-cpus", moves::cpus::run),
    long("move-cpus-set", moves::cpu_sets::run),
    runtime::listed(long("runtime-cpus-newer", runtime::cpus::towards_newer)),
];

/// Scenarios for a cluster in which no node has all features of another.
pub(crate) const TRIO: &[Scenario] = &[
    long("build-cpus", build::on_different_cpus),
    runtime::listed(long("runtime-cpus-other", runtime::cpus::among_the_trio)),
];

/// Scenarios for the CPU models of [`TRIO`], among which every job may move, with two CPUs on each
/// node. With more, the soak's build would not fill its home and so place no compiler, and its
/// queued jobs would not have to wait.
pub(crate) const SMALL_TRIO: &[Scenario] = &[soak::SHORT, soak::LONG];

/// Scenarios for plain Debian machines, on which they install and remove Holon themselves.
pub(crate) const PLAIN: &[Scenario] =
    &[long("install", install::and_remove).alike().prepared_by(install::build_inputs)];

/// Scenarios for the usual, unencrypted cluster, in the order in which they run.
pub(crate) fn unencrypted() -> impl Iterator<Item = &'static Scenario> {
    ORDER.iter().copied().flatten()
}

const ORDER: &[&[Scenario]] = &[
    &[
        long("move-counter", moves::counter),
        long("move-pattern", moves::pattern),
        long("move-huge", moves::huge),
        long("speed-hot-pages", moves::hot::run),
        quick("speed-start", speed::start::run),
        long("speed-stream", speed::stream::run),
        long("speed-stream-forked", speed::forked::run),
        long("move-find", moves::find),
        long("move-vector", moves::vector),
        long("move-calls", moves::waits::calls),
        quick("move-signals", moves::waits::signals),
        long("move-pipeline", moves::waits::pipeline),
        long("move-refused", moves::refused::run),
        quick("move-trial", moves::trial::passes),
        long("move-trial-faults", moves::trial::faults),
        long("refused-by-target", refused::by_target),
        long("refused-by-state", refused::by_state),
        long("rights-kept", rights::kept),
        long("rights-from-home", rights::from_home),
    ],
    kill_mid_move::ALL,
    &[
        long("failed-return", failed_return::run),
        long("failed-move-mapper", refused::while_mapping),
        long("vfork-refused", vfork_refused::run),
        quick("bad-input", bad_input::run),
        long("load-killed", load_killed::killed),
        quick("remote-files", remote_files::run),
        long("far-memory", far_memory::run).prepared_by(build_selftest),
        quick("hand-off-bad-link", hand_off::bad),
        long("hand-off-slow-link", hand_off::slow),
        long("hand-off-cut-link", hand_off::cut),
        long("build", build::build),
        long("build-trace", build::trace::timeline),
        quick("drain", drain::drain),
        long("drain-operation", drain::operation),
        long("drain-quorum", drain::quorum),
        long("drain-orphan", drain::orphan),
        long("carry-stubs", |cluster| play(cluster, "continuity/stubs.py")),
        long("carry-sqlite", |cluster| play(cluster, "continuity/databases.py")),
        quick("drain-round-trip", |cluster| play(cluster, "drain/carry.py round_trip")),
        long("drain-carry", drain::carry),
        long("drain-sweep", drain::sweep),
        long("drain-divided", drain::divided),
        long("drain-conflict", drain::conflict),
        long("drain-nohup", drain::nohup),
        long("drain-between-kernels", drain::between_kernels)
            .prepared_by(|| crate::build::for_oldest_kernel().map(drop)),
        long("reboot", reboot::reboot),
        long("reboot-carried", reboot::carried),
        long("reboot-out-of-time", reboot::out_of_time),
        quick("swap-round-trip", swap::round_trip),
        long("swap-job-limit", swap::job_limit),
        long("swap-moved", swap::faults::moved),
        long("swap-holder-short", swap::holders::short),
        long("swap-bad-link", swap::faults::bad_link),
        long("swap-cut-heals", swap::faults::cut_heals),
        long("swap-cut-stays", swap::faults::cut_stays),
        long("swap-given-up", swap::holders::given_up),
        long("swap-mtu", swap::faults::mtus),
        long("memory-full", memory::full),
        long("memory-exhausted", memory::exhausted),
        long("memory-nowhere", memory::nowhere),
        long("memory-only-victim", memory::only_victim),
        long("memory-moved-off", memory::moved_off),
        long("swap-memory", swap::memory::run).prepared_by(build_selftest),
        long("memory-refused", memory::refused::objects).prepared_by(build_selftest),
        long("swap-drained", swap::holders::drained),
        long("swap-two-copies", swap::holders::two_copies),
    ],
    suite::ALL,
    refused::causes::ALL,
    &[
        long("move-device-node", moves::device_node),
        long("places-home-first", places::at_home_first),
    ],
    tree::ALL,
    everyday::ALL,
    &[long("balance-everyday", balance::everyday::all)],
    threads::ALL,
    same::ALL,
    &[
        long("move-stopped", moves::restored::stopped_on_return),
        long("move-many-mappings", moves::restored::many_mappings),
        long("move-mapping-requests", moves::restored::mapping_requests),
    ],
    trust::ALL,
    limits::ALL,
    &[quick("impostor", impostor::unencrypted), long("busy-node-is-heard", busy_node::is_heard)],
    places::ALL,
    files::ALL,
    &[long("balance-files", balance::files::run)],
    files::failures::ALL,
    files::cache::ALL,
    sockets::ALL,
    address::ALL,
    terminal::ALL,
    via::ALL,
    &[long("lend-result", lend::result).alike()],
    &[long("lend-power-cut", lend::power_cut)],
    &[long("lend-limits", lend::limits).alike()],
    &[long("lend-home", lend_home::run)],
    &[long("store-round-trip", store::round_trip)],
    &[long("store-copies", store::run)],
    job::ALL,
    queue::ALL,
    &[long("queue-snakemake", queue::snakemake::run).prepared_by(queue::snakemake::prepare)],
    fence::ALL,
    laptop::ALL,
    home::ALL,
    service::ALL,
    service_faults::ALL,
    service_commands::ALL,
    guide::ALL,
    service_updates::ALL,
    &[
        long("service-network", service_network::run),
        long("service-placement", siting::run),
        long("service-nodes", service_nodes::run),
        quick("volume-failover", volume::failover),
        long("volume-disk", volume::disk),
        long("volume-mirror", volume::mirror),
        long("volume-io-error", volume::disk_error),
        long("volume-care", volume::care),
        long("volume-repair", volume::repair::run),
        long("volume-lost", volume::repair::lost),
        long("service-handover", failover::handover),
        long("service-postgresql", failover::postgresql),
        quick("join-grow", join::grow),
        long("join-shrink", join::shrink),
    ],
    &[
        long("checkpoint-file", exported::file),
        long("checkpoint-file-kinds", exported::kinds),
        long("checkpoint-restorable", exported::restorable),
        long("checkpoint-changes", exported::changes),
        long("checkpoint-save", saving::run),
        long("checkpoint-reboot", exported::reboot).prepared_by(build_other_release),
    ],
    runtime::ALL,
    runtime::torch::ALL,
    runtime::mpi::ALL,
    moves::kernels::ALL,
    balance::ALL,
    balance::intercepted::ALL,
    balance::returns::ALL,
    balance::family::ALL,
    balance::learned::ALL,
    place::ALL,
    balance::desktop::ALL,
    balance::ps::ALL,
    &[long("balance-users", balance::users::run)],
    balance::login::ALL,
    &[long("job-logout", job::logout)],
    compare::ALL,
    queue::POWER_CUT,
    &[
        long("attacker", attacker::run),
        long("hand-off-target-killed", hand_off::target_killed),
        long("source-killed", source_killed::run),
        long("memory-lost-restart", memory::lost::restart),
        quick("checkpoint-takeover", held::takeover),
        long("checkpoint-power-cut", stored::power_cut),
        long("checkpoint-datagrams", held::datagrams),
        long("checkpoint-tandem", tandem_redis::run),
        long("checkpoint-hold-output", held::power_cut),
        long("checkpoint-upkeep", stored::upkeep),
        long("checkpoint-spread", |cluster| play(cluster, "checkpoint/spread.py")),
    ],
    software::ALL,
    &[
        quick("upgrade-state", upgrade_state::run),
        long("upgrade-answers", upgrade::answers::compare).alike(),
        long("upgrade-record-0-2-0", |it| upgrade::answers::make_record(it, V0_2_0))
            .alike()
            .prepared_by(|| released::packages(V0_2_0).map(drop)),
        long("upgrade-record-0-3-0", |it| upgrade::answers::make_record(it, PREVIOUS))
            .alike()
            .prepared_by(upgrade::build_release),
        long("upgrade-mirror", upgrade::mirror::run).alike().prepared_by(upgrade::build_release),
        long("upgrade-release", upgrade::from_release).alike().prepared_by(upgrade::build_release),
        long("upgrade-service", upgrade::with_service)
            .alike()
            .prepared_by(upgrade::prepare_service),
        long("upgrade-results", upgrade::results::run).alike().prepared_by(upgrade::build_release),
        long("upgrade-without-log", upgrade::without_log).alike(),
        long("node-killed", node_killed::run),
        long("node-killed-batch", node_killed::batch::run),
        quick("build-node-killed", build::node_killed),
    ],
];
