//! A new user goes through the subcommands of `clusterctl service`, and makes the usual mistakes.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[long("service-commands", run)];

const FILE: &str = r#"name = "db"
command = "echo $WORD $PASSWORD >/run/db/word; exec sleep 100000"
scratch = ["/run/db"]
env.WORD = "one"
health = { command = "grep -qv bad /run/db/word", every = "1s" }
"#;
const SERVICE: &str = "timeout 120 clusterctl service";

/// Runs a line as the user, and returns its output.
fn sh(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.sh(1, &as_user(line))
}

fn service(cluster: &Cluster, words: &str) -> Result<String> {
    sh(cluster, &format!("{SERVICE} {words}"))
}

/// Runs a subcommand that has to fail with this status and name this cause.
fn fails(cluster: &Cluster, words: &str, status: i32, cause: &str) -> Result<()> {
    let output = cluster.capture(1, &as_user(&format!("{SERVICE} {words}")))?;
    let is_named = String::from_utf8_lossy(&output.stderr).contains(cause);
    ensure!(output.status.code() == Some(status) && is_named, "service {words}: {output:?}");
    Ok(())
}

/// Waits until another node shows the service as wanted, and returns its row.
fn shown(cluster: &Cluster, name: &str, what: &str, is_it: fn(&Value) -> bool) -> Result<Value> {
    let mut row = Value::Null;
    let waited = eventually(&format!("{name} to be {what}"), SOON * 2, || {
        row = cluster.json(2, &format!("service show {name}"))?;
        Ok(is_it(&row).then_some(()))
    });
    waited.with_context(|| row.to_string()).map(|()| row)
}

fn is_healthy(row: &Value) -> bool {
    row["service"]["health"] == "healthy"
}

/// Checks the variables with which the command of the current run has started.
fn has_words(cluster: &Cluster, wanted: &str) -> Result<()> {
    let words = sh(cluster, "clusterctl job exec db cat /run/db/word")?;
    ensure!(words == wanted, "the service has {words:?} instead of {wanted:?}");
    Ok(())
}

fn run(cluster: &mut Cluster) -> Result<()> {
    let line = format!(
        "printf %s {} >db.toml; echo PASSWORD=s3cr3t >db.env; \
         clusterctl run --env-file - -- printenv PASSWORD <db.env",
        quote(FILE)
    );
    ensure!(sh(cluster, &line)? == "s3cr3t", "an ordinary job lacks its variable");
    let job = sh(cluster, &format!("PASSWORD=s3cr3t {SERVICE} apply -f db.toml --env PASSWORD"))?;
    updates(cluster, &job)?;
    order(cluster)?;
    maintenance(cluster)?;
    has_words(cluster, "two s3cr3t")?;

    service(cluster, &format!("show db --file >saved.toml && {SERVICE} remove db"))?;
    fails(cluster, "start db", 3, "no service has this name")?;
    fails(cluster, "apply -f saved.toml", 2, "PASSWORD")?;
    service(cluster, "apply -f saved.toml --env-file db.env")?;
    has_words(cluster, "two s3cr3t")?;
    service(cluster, "remove db && rm db.toml db.env saved.toml")?;

    mistakes(cluster)?;
    names_and_visitors(cluster)?;
    let list = cluster.json(1, "service list")?;
    ensure!(list["items"].as_array().is_some_and(Vec::is_empty), "services are left: {list}");
    Ok(())
}

fn updates(cluster: &Cluster, job: &str) -> Result<()> {
    ensure!(service(cluster, "apply db --env WORD=two")? == job, "an update has made a new job");
    has_words(cluster, "two s3cr3t")?;
    let file = service(cluster, "show db --file")?;
    ensure!(file.contains("two") && !file.contains("s3cr3t"), "{file}");

    let bad = "apply db --env WORD=bad --health-grace 1s --health-failures 1";
    fails(cluster, bad, 125, "rolled back")?;
    let is_back = |row: &Value| is_healthy(row) && row["service"]["rolled_back"].is_string();
    shown(cluster, "db", "rolled back", is_back)?;
    has_words(cluster, "two s3cr3t")?;
    ensure!(service(cluster, "show db --file")? == file, "the old settings have not returned");
    Ok(())
}

fn order(cluster: &Cluster) -> Result<()> {
    service(cluster, "apply web --after db -- sleep 100000")?;
    fails(cluster, "apply db --after web", 125, "web")?;
    service(cluster, &format!("stop web && {SERVICE} stop db"))?;
    let list = service(cluster, "list")?;
    let is_stopped = |line: &&str| line.split_whitespace().nth(3) == Some("stopped");
    ensure!(list.lines().filter(is_stopped).count() == 2, "{list}");
    cluster.sh(1, "clusterctl status")?;

    service(cluster, "start web --no-wait")?;
    let row = shown(cluster, "web", "waiting", |row| row["service"]["waits_for"].is_string())?;
    ensure!(row["processes"] == 0, "it has started before db: {row}");
    // This would wait for ever if the cycle had been stored.
    service(cluster, "start db")?;
    shown(cluster, "web", "running", |row| row["state"] == "running")?;
    service(cluster, "remove web").map(drop)
}

fn maintenance(cluster: &Cluster) -> Result<()> {
    let before = shown(cluster, "db", "healthy", is_healthy)?;
    service(cluster, "maintenance db on && clusterctl job kill -s HUP db")?;
    let row = shown(cluster, "db", "without its command", |row| row["main"].is_null())?;
    has_words(cluster, "two s3cr3t")?;
    let is_paused = row["service"]["mode"] == "maintenance";
    ensure!(is_paused && row["restarts"] == before["restarts"], "it was restarted: {row}");
    service(cluster, "maintenance db off")?;

    sh(cluster, "clusterctl job exec db sh -c 'echo old >/run/db/word'")?;
    service(cluster, "restart db").map(drop)
}

fn mistakes(cluster: &Cluster) -> Result<()> {
    sh(cluster, "echo 'sleep 100000' >app.sh")?;
    for script in ["app.sh", "/home/user/app.sh"] {
        fails(cluster, &format!("apply app -- sh {script}"), 125, "/home")?;
    }
    let forks = "apply forks --health-cmd false -- setsid --fork sleep 100000";
    fails(cluster, forks, 125, "foreground")?;
    service(cluster, "remove forks && rm app.sh").map(drop)
}

/// Root's service has the name of a user's, and an idle shell must not hold up its restart.
fn names_and_visitors(cluster: &Cluster) -> Result<()> {
    let apply = "apply shop --stop-timeout 1h -- sleep 100000";
    let users = service(cluster, apply)?;
    let as_nobody = apply.replace("shop", "shop --uid nobody");
    let roots = cluster.sh(1, &format!("cd / && {SERVICE} {as_nobody}"))?;
    let visit = "cd / && clusterctl job exec --cwd / shop -- \
                 sh -c 'trap \"\" TERM; echo here; exec sleep 100000'";
    cluster.sh(1, &format!("({visit}) </dev/null >/tmp/visit 2>&1 &"))?;
    eventually("the visitor", SOON, || {
        Ok(cluster.sh(1, "cat /tmp/visit")?.contains("here").then_some(()))
    })?;
    cluster.sh(1, &format!("{SERVICE} restart shop && rm /tmp/visit"))?;
    for (job, restarts) in [(&roots, 1), (&users, 0)] {
        let row = cluster.json(1, &format!("service show {job}"))?;
        ensure!(row["restarts"] == restarts, "the wrong service was restarted: {row}");
    }
    cluster.sh(1, &format!("{SERVICE} remove shop"))?;
    service(cluster, "remove shop").map(drop)
}
