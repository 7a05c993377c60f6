//! Concurrent updates of a service, and the rollback of one whose client and home are gone.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[long("service-updates", run).packaged()];

const SERVICE: &str = "timeout 120 clusterctl service";

fn run(cluster: &mut Cluster) -> Result<()> {
    let check = "--health-cmd '[ $WORD != bad ]' --health-every 1s --health-failures 1";
    cluster
        .sh(1, &format!("{SERVICE} apply app --on node3 --env WORD=good {check} -- sleep 1d"))?;
    let first = cluster.begin(1, &format!("{SERVICE} apply app --env FIRST=1"))?;
    cluster.sh(2, &format!("{SERVICE} apply app --env SECOND=2"))?;
    let output = first.finish()?;
    ensure!(output.status.success(), "a concurrent update has failed: {output:?}");
    let file = cluster.sh(1, &format!("{SERVICE} show app --file"))?;
    ensure!(["FIRST", "SECOND", "good"].iter().all(|it| file.contains(it)), "{file}");

    // The testbed's own files have to survive the power cut.
    cluster.sh(3, "sync")?;
    cluster.sh(1, &format!("{SERVICE} apply app --env WORD=bad --health-grace 5s --no-wait"))?;
    cluster.kill(3)?;
    let mut row = Value::Null;
    let waited = eventually("the rollback", SOON * 3, || {
        row = cluster.json(1, "service show app")?;
        let service = &row["service"];
        Ok((service["rolled_back"].is_string() && service["health"] == "healthy").then_some(()))
    });
    waited.with_context(|| row.to_string())?;
    let failure = row["service"]["rolled_back"].as_str().unwrap_or_default();
    ensure!(!failure.contains("node3"), "the old home has rolled it back: {row}");
    let now = cluster.sh(2, &format!("{SERVICE} show app --file"))?;
    ensure!(now == file, "the old settings have not returned: {now}");

    // The returning node has the record of an active service.
    cluster.sh(2, &format!("{SERVICE} stop app"))?;
    cluster.boot(3)?;
    eventually("node3 to show it as stopped", SOON, || {
        Ok((cluster.json(3, "service show app")?["state"] == "stopped").then_some(()))
    })?;
    cluster.sh(3, &format!("{SERVICE} start app && {SERVICE} remove app")).map(drop)
}
