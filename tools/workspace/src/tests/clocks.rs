//! The modification times that `make` sees.

use super::rig::{mtime, set_mtime, write, Rig};
use crate::entry::{Entry, Kind};
use crate::times::{self, SECOND};

fn dated(seconds: [i64; 5]) -> [Entry; 5] {
    seconds.map(|second| Entry { mtime: second * SECOND, kind: Kind::File, ..Entry::default() })
}

#[test]
fn sources_from_a_fast_clock_are_in_the_past_and_in_order() {
    let mut listing = dated([10, 150, 150, 190, 900]);
    times::date_sources(&mut listing, 200 * SECOND, 100 * SECOND);
    let [old, first, twin, second, future] = listing.map(|entry| entry.mtime);
    assert_eq!((old, twin, future), (10 * SECOND, first, 900 * SECOND));
    assert!(old < first && first < second && second < 100 * SECOND);
}

#[test]
fn results_follow_the_push_on_either_clock() {
    for pushed in [50 * SECOND, 500 * SECOND] {
        let mut changes = dated([10, 100, 100, 190, 900]);
        times::date_results(&mut changes, 100 * SECOND..=200 * SECOND, pushed);
        let [old, first, twin, second, future] = changes.map(|entry| entry.mtime);
        assert_eq!((old, twin, future), (10 * SECOND, first, 900 * SECOND));
        assert!(pushed < first && first < second && second < pushed + SECOND);
    }
}

#[test]
fn a_source_edited_during_the_run_is_newer_than_its_object() {
    let rig = Rig::new(&["edited.c", "other.c", "old.c"]);
    set_mtime(&rig.local, "old.c", -SECOND / 2);
    rig.run(|dir| {
        assert_eq!(mtime(dir, "old.c"), mtime(&rig.local, "old.c"));
        write(&rig.local, "edited.c", "new");
        write(dir, "object", "from the old source");
    });
    rig.run(|remote| {
        for dir in [remote, rig.local.as_path()] {
            assert!(mtime(dir, "other.c") < mtime(dir, "object"), "{dir:?}");
            assert!(mtime(dir, "object") < mtime(dir, "edited.c"), "{dir:?}");
        }
    });
}
