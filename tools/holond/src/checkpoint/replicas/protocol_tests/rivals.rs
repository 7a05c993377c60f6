//! Two nodes claim the same run of a job.

use super::*;

#[test]
fn after_a_takeover_neither_a_rival_nor_the_old_home_succeeds() {
    let mut nodes = Nodes::new();
    let last = nodes.store(b"state").expect("stored");
    nodes.power_off(0);
    let [first, rival] = [1, 2].map(|slot| nodes.job(1).next_run(slot, Some(last.clone())));
    failure::claim(&nodes.all[1].jobs, &first).expect("accepted");
    failure::claim(&nodes.all[2].jobs, &rival).expect_err("the run is taken");
    nodes.store(b"later").expect_err("the others have a later run");
    assert_eq!([nodes.job(1), nodes.job(2)], [first.clone(), first]);
}

#[test]
fn a_failed_claim_spares_the_run_that_a_rival_may_have_started() {
    let nodes = Nodes::new();
    nodes.power_off(0);
    nodes.lost.lock().push((1, "AppendLog"));
    let loser = nodes.job(2).next_run(2, None);
    failure::claim(&nodes.all[2].jobs, &loser).expect_err("no majority has accepted it");
    let cleanup = nodes.cleanups.recv_timeout(ACTION_TIME).expect("asked for");
    assert_eq!(cleanup.restarts, loser.restarts() - 1);
}

#[test]
fn the_winner_of_a_claim_outlasts_what_the_loser_says() {
    let nodes = Nodes::new();
    nodes.power_off(0);
    let [first, mut rival] = [1, 2].map(|slot| nodes.job(1).next_run(slot, None));
    failure::claim(&nodes.all[1].jobs, &first).expect("accepted");
    let run = first.restarts();
    assert!(end::handle(&nodes.all[1].jobs, (JOB, run), Event::Started { pid: 2 }, None));
    assert!(rival.note(Event::Fenced));
    rival.revise(String::new);
    let winner = nodes.job(1);
    assert_eq!(winner.revision(), rival.revision());
    assert!(winner.is_newer_than(&rival) && !rival.is_newer_than(&winner));

    let forget =
        |restarts| nodes.cluster(2).call(1, &ForgetJob { job: JOB, restarts }, ACTION_TIME);
    assert!(matches!(forget(run), Err(CallError::Refused(_))));
    forget(run - 1).expect("an earlier run is cleaned up");
}
