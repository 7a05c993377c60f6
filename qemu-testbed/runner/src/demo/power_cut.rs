//! A computation with periodic checkpoints loses its home, and continues with its files.

use anyhow::{Context, Result};

use super::story::Story;
use crate::support::ledger::{has_saved_work, is_protected, Ledger};

pub(super) fn survives(story: &mut Story) -> Result<()> {
    let ledger = Ledger::new(story.cluster(), 3, "ledger", 100)?;
    story.say("ledger.py appends to, overwrites, renames and deletes files on node3's own disk.");
    let line =
        format!("cd ledger && clusterctl run -d --checkpoint-every 5s -- {}", ledger.command());
    let text = story.user_types(3, &line)?;
    let job: u32 = text.trim().parse().with_context(|| format!("it printed {text:?}"))?;
    has_saved_work(story.cluster(), 1, job)?;
    story.user_types(1, &format!("clusterctl job show {job}"))?;

    story.say("node3 is powered off without a shutdown.");
    story.cluster().kill(3)?;
    let row = is_protected(story.cluster(), 1, job, |row| row["home"] != "node3")?;
    story.user_types(1, "clusterctl events | grep job-restored")?;
    let home = row["home"].as_str().unwrap_or_default();
    story.verify(&format!("job {job} continues on {home} by itself"), row["restarts"] == 1)?;
    let output = Ledger::finish(story.cluster(), 1, job)?;
    story.verify("it ends with the output of an undisturbed run", output == ledger.output)?;

    story.say("node3 boots again.");
    story.cluster().boot(3)?;
    ledger.has_results(story.cluster(), 3, &ledger.directory)?;
    story.verify("its directory on node3 has the results of an undisturbed run", true)
}
