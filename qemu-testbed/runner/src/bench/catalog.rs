//! Lists the benchmarks, and selects among them by name.

use anyhow::{bail, ensure, Result};

use super::balance::defaults;
use super::report::Report;
use super::{
    arrival, balance, build, checkpoint, connections, drain, failover, files, idle, migrate,
    options, paging, queue, tandem, transport, via,
};
use crate::instance::control::{Balance, Encryption};
use crate::instance::up::Size;
use crate::support::cluster::Cluster;

/// A benchmark's name, and what runs it. What it can't measure it reports as missing; an error is
/// the cluster's.
pub(super) type Bench = (&'static str, fn(&mut Cluster, &mut Report) -> Result<()>);

const OF_TWO: &[Bench] = &[
    ("migrate", migrate::run),
    ("migrate-shared", migrate::shared),
    ("migrate-rate", arrival::run),
    ("drain-downtime", drain::downtime),
    ("drain-node", drain::node),
    ("checkpoint-criu", checkpoint::beside_criu),
    ("checkpoint-memory", checkpoint::memory),
    ("checkpoint-sort", |it, report| checkpoint::periodic(it, report, &checkpoint::SORT)),
    ("checkpoint-xz", |it, report| checkpoint::periodic(it, report, &checkpoint::XZ)),
    ("checkpoint-build", |it, report| checkpoint::periodic(it, report, &checkpoint::BUILD)),
    ("tandem-computation", tandem::computation),
    ("balance-batch-long", balance::batch::long),
    ("balance-batch-short", balance::batch::short),
    ("balance-arrivals", balance::arrivals::run),
    ("balance-overhead", balance::overhead::run),
    ("balance-scripts", balance::batch::scripts),
    ("balance-memory", balance::memory::run),
    ("balance-steady", balance::steady::run),
    ("paging-faults", paging::faults),
    ("paging-programs", paging::programs),
    ("paging-holder", paging::holder),
    ("transport", transport::run),
    // This is last, because it replaces the user's authorized keys.
    ("via", via::one_change),
];

/// These share two guests with the packaged configuration.
const PACKAGED: &[Bench] = &[
    ("balance-default-pool-long", |cluster, report| {
        defaults::pool(cluster, report, (6, 10.0), 0.6)
    }),
    ("balance-default-pool-short", |cluster, report| {
        defaults::pool(cluster, report, (24, 1.0), 0.75)
    }),
    ("balance-default-batch", defaults::batch),
    ("balance-default-make", defaults::make),
    ("balance-default-node", defaults::node),
    ("balance-default-java", defaults::java),
    ("balance-default-asyncio", defaults::asyncio),
    ("balance-default-configure", defaults::configure),
    ("balance-default-redis", defaults::redis),
    ("balance-default-torch", defaults::torch),
    ("balance-default-pytest", defaults::pytest),
    ("idle-calls", idle::calls),
];

/// These share four guests with the packaged configuration.
const OF_FOUR: &[Bench] = &[("four-build", build::on_many), ("four-batch", balance::many::batch)];

/// These share two guests with the packaged configuration, to which they add a swap file.
const QUEUE: &[Bench] = &[
    ("queue-long", |cluster, report| queue::equal(cluster, report, 24, 10)),
    ("queue-short", |cluster, report| queue::equal(cluster, report, 100, 1)),
    ("queue-memory", queue::memory),
    ("queue-second-user", queue::second_user),
];

const OF_THREE: &[Bench] = &[
    ("idle", idle::run),
    ("idle-guest", idle::with_guest),
    ("server-pause", connections::pause),
    ("server-cold", connections::cold),
    ("server-proxied", connections::proxied),
    ("files-calls", files::calls),
    ("files-lent", files::lent),
];

/// Each of these gets three new guests, because it leaves its database behind.
const FAILOVER: &[Bench] = &[
    ("failover-outage", failover::outage),
    ("failover-load", failover::load),
    ("tandem-redis", tandem::redis),
];

/// These share two guests, on which they leave distcc running.
const BUILDS: &[Bench] = &[
    ("files-build-c", |cluster, report| build::c(cluster, report, build::FASTEST_FOR_C)),
    ("files-build-cxx", |cluster, report| build::cxx(cluster, report, build::FASTEST_FOR_CXX)),
    ("files-build-cargo", build::cargo),
    ("files-small-builds", build::small),
];

/// This gets two new guests, so that it finds nothing cached.
const FIRST_BUILD: &[Bench] = &[("files-first-build", build::first)];

/// These find the fastest peer of a build. They run only when named.
const BUILD_PEERS: &[Bench] = &[
    ("tune-build-peers-c", |cluster, report| build::c(cluster, report, build::PEERS)),
    ("tune-build-peers-cxx", |cluster, report| build::cxx(cluster, report, build::PEERS)),
];

/// The two sides of `failover-outage`. They measure nothing new, so they run only when named.
const SIDES: &[Bench] = &[
    ("tune-failover-holon", failover::holon_alone),
    ("tune-failover-pacemaker", failover::pacemaker_alone),
];

/// These also run with WireGuard. Except for distcc, their peers then use the tunnel too.
const ENCRYPTED: &[&str] = &[
    "migrate-rate",
    "drain-node",
    "balance-memory",
    "server-pause",
    "server-proxied",
    "files-build-c",
    "files-build-cxx",
    "files-build-cargo",
];

/// The default rounds, on the plain link and with WireGuard, of benchmarks that would otherwise
/// take more than 15 minutes on a slow host.
const FEWER_ROUNDS: &[(&str, u8, u8)] = &[
    ("server-pause", 1, 1),
    ("drain-node", 5, 1),
    ("migrate-rate", 5, 1),
    ("balance-memory", 1, 1),
    ("files-build-c", 5, 1),
    ("files-build-cxx", 5, 1),
    ("files-build-cargo", 1, 1),
];

/// Benchmarks that share a cluster.
pub(super) struct Group {
    pub nodes: usize,
    pub encryption: Encryption,
    pub benches: Vec<Bench>,
}

/// Whether its guests are pinned. The failover benchmarks replace theirs while they run, and
/// four guests would be unequal on a host with fewer cores.
pub(super) fn is_pinned(name: &str) -> bool {
    FAILOVER.iter().chain(SIDES).chain(OF_FOUR).all(|(other, _)| *other != name)
}

/// The size of its guests. The queue's tasks run for a fixed time, so no instructions are counted.
pub(super) fn size(name: &str) -> Size {
    match QUEUE.iter().any(|(other, _)| *other == name) {
        true => Size::USUAL,
        false => super::SIZE,
    }
}

/// Builds run with the packaged configuration. Most others measure a mechanism, which the balancer
/// would disturb.
pub(super) fn balance(name: &str) -> Balance {
    let packaged = [PACKAGED, QUEUE, OF_FOUR, BUILDS, FIRST_BUILD, BUILD_PEERS].concat();
    match packaged.iter().any(|(other, _)| *other == name) {
        true => Balance::All,
        false => Balance::Asked,
    }
}

pub(super) fn default_rounds(name: &str, link: Encryption) -> u8 {
    match (FEWER_ROUNDS.iter().find(|it| it.0 == name), link) {
        (Some(&(_, plain, _)), Encryption::Plain) => plain,
        (Some(&(_, _, encrypted)), Encryption::Wireguard) => encrypted,
        (None, _) => options::ROUNDS,
    }
}

/// All names.
pub(crate) fn names() -> Vec<&'static str> {
    let shared = [PACKAGED, QUEUE, OF_TWO, OF_THREE, OF_FOUR, BUILDS].concat();
    let apart = [FIRST_BUILD, BUILD_PEERS, FAILOVER, SIDES].concat();
    shared.into_iter().chain(apart).map(|(name, _)| name).collect()
}

/// The selected benchmarks, on one kind of link or on all that they support. A word selects the
/// benchmark of that name or, if there is none, all whose names start with it.
pub(super) fn select(words: &[String], link: Option<Encryption>) -> Result<Vec<Group>> {
    let names = names();
    let selects = |word: &str, name: &str| match names.contains(&word) {
        true => name == word,
        false => name.starts_with(word),
    };
    if let Some(word) = words.iter().find(|word| !names.iter().any(|name| selects(word, name))) {
        bail!("there is no benchmark {word}; these are: {}", names.join(" "));
    }
    let is_wanted = |(name, _): &Bench| match words {
        [] => SIDES.iter().chain(BUILD_PEERS).all(|(other, _)| other != name),
        _ => words.iter().any(|word| selects(word, name)),
    };
    let builds = [BUILDS, FIRST_BUILD].into_iter().chain(BUILD_PEERS.chunks(1)).map(|one| (2, one));
    let shared = [(2, PACKAGED), (2, QUEUE), (2, OF_TWO), (3, OF_THREE), (4, OF_FOUR)];
    let groups = shared.into_iter().chain(builds);
    let groups = groups.chain(FAILOVER.chunks(1).chain(SIDES.chunks(1)).map(|one| (3, one)));
    let mut selected = Vec::new();
    for (nodes, all) in groups {
        for encryption in [Encryption::Plain, Encryption::Wireguard] {
            let mut benches: Vec<_> = all.iter().copied().filter(is_wanted).collect();
            benches.retain(|(name, _)| encryption == Encryption::Plain || ENCRYPTED.contains(name));
            if !benches.is_empty() && link.is_none_or(|only| only == encryption) {
                selected.push(Group { nodes, encryption, benches });
            }
        }
    }
    ensure!(!selected.is_empty(), "only these support WireGuard: {}", ENCRYPTED.join(" "));
    Ok(selected)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(words: &[&str]) -> Vec<Vec<&'static str>> {
        let words: Vec<_> = words.iter().map(|word| word.to_string()).collect();
        let groups = select(&words, Some(Encryption::Plain)).expect("known names").into_iter();
        groups.map(|it| it.benches.into_iter().map(|(name, _)| name).collect()).collect()
    }

    #[test]
    fn a_whole_name_selects_only_that_benchmark() {
        assert_eq!(selected(&["files-build-c"]), [["files-build-c"]]);
        assert!(select(&["files-built".into()], None).is_err());
    }

    #[test]
    fn the_builds_share_a_cluster() {
        let all = [["files-build-c", "files-build-cxx", "files-build-cargo"]];
        assert_eq!(selected(&["files-build"]), all);
    }

    #[test]
    fn tuning_runs_only_when_it_is_named() {
        assert_eq!(selected(&[]).concat().len(), names().len() - SIDES.len() - BUILD_PEERS.len());
        assert_eq!(
            selected(&["tune-failover"]),
            [["tune-failover-holon"], ["tune-failover-pacemaker"]]
        );
    }

    #[test]
    fn wireguard_follows_plain_where_it_is_supported() {
        let groups = select(&["drain".into()], None).expect("a known name");
        let sizes: Vec<_> = groups.iter().map(|it| (it.encryption, it.benches.len())).collect();
        assert_eq!(sizes, [(Encryption::Plain, 2), (Encryption::Wireguard, 1)]);
        assert!(select(&["transport".into()], Some(Encryption::Wireguard)).is_err());
        assert!(ENCRYPTED.iter().all(|name| names().contains(name)));
        assert!(FEWER_ROUNDS.iter().all(|(name, ..)| ENCRYPTED.contains(name)));
    }
}
