//! Scenarios for the login shell, job control and `clusterctl top`.

use crate::support::balancer::forget_failures;
use crate::support::login::play;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    long("balance-login-batch", |cluster| {
        forget_failures(cluster).and_then(|()| play(cluster, "batch"))
    }),
    long("balance-login-streams", |cluster| play(cluster, "streams")),
    long("balance-login-terminal", |cluster| play(cluster, "terminal")),
    long("balance-login-no-daemon", |cluster| play(cluster, "no_daemon")),
];
