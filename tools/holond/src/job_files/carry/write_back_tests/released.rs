//! The files beside a carried directory, as releases have stored them.

use super::*;
use crate::job_files::carry::ancestor::Ancestor;
use crate::job_files::carry::baseline::{self, Doubt, Intent};
use crate::job_files::copy::listing::Listing;
use crate::node::Node;
use crate::released_tests::{assert_keeps, clusters::json_in};
use holon_filetree::Outcome;
use holon_simkit::samples;
use serde::{de::DeserializeOwned, Serialize};

fn job() -> JobRecord {
    let carried = vec![Carried::new("/home/user/work".as_ref(), 0, false)];
    let started = "2027-01-01T00:00:00.000Z".into();
    let mut job = JobRecord { carried, started, files: Location::Portable, ..record(JOB, 0) };
    job.checkpoints.last = Some(first_checkpoint());
    job
}

fn place(node: &Node) -> Place {
    Place::of(node, &job(), 0)
}

fn listing() -> Listing {
    let script = "echo 1 >input; mkdir out; ln -s input link; chmod 750 . input out";
    let bench = Bench::new(false, script);
    let tree = original::tree(&bench.record(), 0).expect("readable");
    Scanner::default().scan(&tree, Scan::ORIGINAL, &mut Chunks::of).expect("scanned")
}

fn write(dir: &Path) {
    let listing = listing();
    let it = crate::daemon::tests::daemon_storing_in(dir, 1, 0).job_files.clone();
    let (job, place, input) = (job(), place(&it.node), Path::new("input"));

    let mut known = Baseline::of_departure(&listing, &job);
    let found = Doubt::state(listing.get(input));
    let doubt = Doubt { found, is_likely_own: true, is_unrecorded: true, ..Doubt::default() };
    known.doubts.insert(input.into(), doubt);
    known.store(&place).expect("stored");
    let intent: Intent = vec![("input".into(), Some(known.entries[input])), ("link".into(), None)];
    baseline::put(&place, &place.intent(), &intent).expect("stored");
    Ancestor::new(&job, &listing, true).expect("a checkpoint").store(&place).expect("stored");
    lost::note_run(&it, &job).expect("stored");
    let outcome = Outcome { replaced: vec![input.into()], ..Outcome::default() };
    replaced::report(&it.node, (JOB, &place), "rollback", &outcome).expect("reported");
    replaced::report_doubts((JOB, &place), &["notes".into()]);
}

fn load<T: Serialize + DeserializeOwned>(path: &Path) -> T {
    let value = baseline::load(path).expect("valid").expect("it exists");
    assert_keeps(&value, &json_in(path));
    value
}

#[test]
fn the_records_of_a_carried_directory() {
    holon_simkit::needs_root!();
    samples::check("carried", write, |dir| {
        let place = place(&crate::daemon::tests::daemon_storing_in(dir, 1, 0).node);
        let known: Baseline = load(&place.baseline());
        assert!(known.entries.keys().eq(["", "input", "link", "out"].map(Path::new)));
        assert!(known.entries.values().all(|it| it.details.is_some()));
        assert_eq!(known.epoch.map(|it| it.checkpoint), Some(1));
        // A different hash would make every unchanged file look like a conflict.
        for (path, item) in &listing() {
            assert_eq!(known.entries[path].fingerprint, Some(item.fingerprint()), "{path:?}");
        }
        assert!(known.doubts[Path::new("input")].is_likely_own);
        assert_eq!(load::<Intent>(&place.intent()).len(), 2);
        assert!(load::<Ancestor>(&place.ancestor()).supersedes(None));
        assert_eq!(load::<JobRecord>(&place.parent.join("run.json")).carried, job().carried);
        let report = replaced::reported(&place).expect("stored");
        assert!(report.contains("replaced 1 file") && report.contains("(notes)"), "{report}");
    });
}
