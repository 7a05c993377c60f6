//! Concurrent updates of a service, and the rollback of one whose client and home are gone. Also
//! `with`, `apart` and the gauges of services.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[long("service-updates", run)];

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
    cluster.sh(3, &format!("{SERVICE} start app"))?;
    bonds(cluster)?;
    gauges(cluster)?;
    let remove = ["near", "far", "app"].map(|name| format!("{SERVICE} remove {name}"));
    cluster.sh(3, &remove.join(" && ")).map(drop)
}

/// Starts `near` with `app`, and `far` apart from it.
fn bonds(cluster: &Cluster) -> Result<()> {
    let home = |name: &str| -> Result<String> {
        let row = cluster.json(3, &format!("service show {name}"))?;
        row["home"].as_str().map(String::from).with_context(|| row.to_string())
    };
    let refuses = |words: &str, why: &str| -> Result<()> {
        let output = cluster.capture(3, &format!("{SERVICE} apply {words}"))?;
        let is_named = String::from_utf8_lossy(&output.stderr).contains(why);
        ensure!(!output.status.success() && is_named, "apply {words}: {output:?}");
        Ok(())
    };
    let app = home("app")?;
    refuses(&format!("far --apart app --on {app} -- sleep 1d"), "must be apart from")?;
    cluster.sh(3, &format!("{SERVICE} apply near --with app -- sleep 1d"))?;
    cluster.sh(3, &format!("{SERVICE} apply far --apart app -- sleep 1d"))?;
    let (near, far) = (home("near")?, home("far")?);
    ensure!(near == app && far != app, "app is on {app}, near on {near} and far on {far}");
    refuses("far --with near", "`apart` separates them")
}

fn gauges(cluster: &Cluster) -> Result<()> {
    const PAGE: &str = "timeout 10 bash -c 'exec 3<>/dev/tcp/127.0.0.1/9788 && \
                        printf \"GET /metrics HTTP/1.0\\r\\n\\r\\n\" >&3 && cat <&3'";
    let configure = |change: &str| {
        cluster.sh(3, &format!("{change} /etc/holon/nodes.toml && systemctl restart holond"))?;
        cluster.sees_up(3, cluster.len())
    };
    configure("printf '[metrics]\\nlisten = \"127.0.0.1:9788\"\\n' >>")?;
    let wanted = [
        ("holon_service_up{", "service=\"app\"", " 1"),
        ("holon_service_up{", "service=\"far\"", " 1"),
        ("holon_service_failures{", "service=\"near\"", " 0"),
        ("holon_disk_problem{", "node=\"node3\"", " 0"),
    ];
    let mut page = String::new();
    let waited = eventually("the gauges", SOON, || {
        page = String::from_utf8_lossy(&cluster.capture(3, PAGE)?.stdout).into_owned();
        let is_shown = |(name, label, value): (&str, &str, &str)| {
            page.lines().any(|it| it.starts_with(name) && it.contains(label) && it.ends_with(value))
        };
        Ok(wanted.into_iter().all(is_shown).then_some(()))
    });
    waited.context(page)?;
    configure("sed -i '/^.metrics/,$d'")
}
