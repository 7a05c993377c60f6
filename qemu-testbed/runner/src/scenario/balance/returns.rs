//! A balanced tree can always return home.

use crate::support::scenario::{long, Scenario};
use crate::support::scripts::play;

pub(crate) const ALL: &[Scenario] = &[
    long("balance-return-states", |cluster| play(cluster, "balance/returns.py states")),
    long("balance-return-objects", |cluster| play(cluster, "balance/returns.py objects")),
    long("balance-return-daemons", |cluster| play(cluster, "balance/returns.py daemons")),
];
