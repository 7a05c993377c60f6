//! The other members of a process tree.

use netproto::id::Slot;
use netproto::msg::migrate::ImageKind;
use sched_migrate::Effect;

use super::world::{Descendants, Task, World};

impl World {
    /// What the driver does to them for an effect on their head.
    pub fn fan_out(&mut self, at: Slot, effect: &Effect) {
        let here = &mut self.node(at).descendants;
        match (effect, *here) {
            (Effect::Release { .. }, _) | (Effect::Thaw { .. }, Some(_)) => {
                *here = Some(Descendants::Run)
            }
            (
                Effect::BecomeSurrogate { .. } | Effect::End { .. } | Effect::Kill { .. },
                Some(Descendants::Frozen),
            ) => *here = None,
            _ => {}
        }
    }

    /// All members run on one node, or none does; also when the head has ended.
    pub fn check_tree(&self, is_at_rest: bool) {
        if self.kind == ImageKind::Exec {
            return;
        }
        let with =
            |state| self.nodes.iter().filter(move |it| it.alive && it.descendants == Some(state));
        if with(Descendants::Run).count() > 1 {
            self.fail("its descendants run at two places");
        }
        let is_together =
            with(Descendants::Run).any(|it| matches!(it.task, Some(Task::Running(_))));
        if self.running_at().is_some() && !is_together {
            self.fail("it runs without its descendants");
        }
        if is_at_rest && with(Descendants::Frozen).count() > 0 {
            self.fail("its descendants stay stopped");
        }
    }
}
