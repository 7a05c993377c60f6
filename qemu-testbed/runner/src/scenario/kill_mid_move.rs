//! A process that is killed during a move leaves nothing behind on either node.

use crate::support::kills::kill_mid_move;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[long("kill-mid-move", kill_mid_move)];
