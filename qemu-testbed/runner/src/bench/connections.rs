//! What a move costs the clients of a redis-server.
//!
//! On a host with two cores, the client shares one with the target, and the home has the other.

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::criu::{self, Mode, SPAWN};
use super::guests::{self, SCRIPTS};
use super::report::{Bar, Report};
use super::series::Series;
use super::{options, profile};
use crate::support::cluster::Cluster;
use crate::support::cold;

const HOME: usize = 1;
const TARGET: usize = 2;
const CLIENT: usize = 3;
/// Clients are not part of a cluster, so they never use its tunnel.
const HOME_ADDRESS: &str = "10.77.0.1";
const JOB_ADDRESS: &str = "10.77.0.90";
const CRIU_ADDRESS: &str = "10.77.0.50";
const PORT: u16 = 7821;
const SERVER: &str = "redis-server --save '' --logfile /dev/null --protected-mode no --port";
const MORE_FILES: &str = "ulimit -n 4096";
/// How long the client keeps measuring after a move, while the server may still lack pages.
const AFTERMATH: Duration = Duration::from_secs(1);
const ACTIVE_CLIENTS: u32 = 50;
const COLUMNS: [&str; 2] = ["ms pause", "ms downtime"];

/// The longest wait of a client that uses one of its connections constantly.
pub(super) fn pause(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    // Finding CRIU's best mode takes a minute, so both links use the same one.
    static MODE: OnceLock<Mode> = OnceLock::new();
    for count in [100, 1, 1000] {
        println!("\n{count} connections");
        let mut theirs = Series::peer("CRIU", COLUMNS);
        let mut ours = [("own address", JOB_ADDRESS), ("proxies", HOME_ADDRESS)]
            .map(|(name, at)| (format!("{name}, {count}"), at, Series::new(name, COLUMNS)));
        for _ in 0..options::rounds() {
            for (_, address, series) in &mut ours {
                series.take(|| pause_with_holon(cluster, address, count));
            }
            theirs.take(|| {
                let trial = |mode| Ok(pause_with_criu(cluster, mode, count)?[0]);
                pause_with_criu(cluster, *MODE.get_or_init(|| Mode::best(trial)), count)
            });
        }
        for (label, _, series) in &ours {
            let what = |figure| format!("{label} connections: {figure} to CRIU's");
            series.compare(report, &what("pause"), &theirs, 0, Bar::AtMost(0.2));
            series.compare(report, &what("downtime"), &theirs, 1, Bar::Shown);
        }
    }
    Ok(())
}

/// Like [`pause`], but the target has forgotten the program before each move of either side.
pub(super) fn cold(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    const COUNT: u32 = 100;
    println!("\n{COUNT} connections, cold target");
    let mut ours = Series::new("own address", COLUMNS);
    let mut theirs = Series::peer("CRIU", COLUMNS);
    let forget = || cold::forget(cluster, TARGET, "redis-server");
    for _ in 0..options::rounds() {
        ours.take(|| forget().and_then(|()| pause_with_holon(cluster, JOB_ADDRESS, COUNT)));
        // This is CRIU's best mode for a server. Trying all of them would double the time.
        theirs.take(|| forget().and_then(|()| pause_with_criu(cluster, Mode::Lazy, COUNT)));
    }
    ours.compare(report, "cold target: pause to CRIU's", &theirs, 0, Bar::AtMost(0.6));
    ours.compare(report, "cold target: downtime to CRIU's", &theirs, 1, Bar::Shown);
    Ok(())
}

fn pause_with_holon(cluster: &Cluster, address: &str, count: u32) -> Result<[f64; 2]> {
    with_job(cluster, address, |job| {
        let client = Client::start(cluster, address, count)?;
        let downtime = profile::during(cluster, "a server's move", || {
            client.stop_after(migrate(cluster, job))
        });
        client.finish(downtime)
    })
}

fn pause_with_criu(cluster: &Cluster, mode: Mode, count: u32) -> Result<[f64; 2]> {
    let prepare = format!("{MORE_FILES}; ip address add {CRIU_ADDRESS}/32 dev eth1");
    let pid = cluster.sh(HOME, &format!("{prepare} && {SPAWN} {SERVER} {PORT}"))?.parse()?;
    let result = Client::start(cluster, CRIU_ADDRESS, count).and_then(|client| {
        let moved = criu::migrate_server(cluster, [HOME, TARGET], mode, CRIU_ADDRESS, pid);
        client.finish(client.stop_after(moved.map(|it| it.downtimes_ms[0])))
    });
    let clean = format!("kill -KILL {pid}; ip address flush to {CRIU_ADDRESS}/32");
    let forget = format!("ip neighbour flush to {CRIU_ADDRESS}");
    guests::on_all(cluster, |node| if node == CLIENT { forget.clone() } else { clean.clone() })
        .and(result)
}

/// A running `pause.py`.
struct Client<'a> {
    cluster: &'a Cluster,
    pid: String,
}

impl<'a> Client<'a> {
    fn start(cluster: &'a Cluster, address: &str, count: u32) -> Result<Self> {
        let script = format!("python3 -S {SCRIPTS}/pause.py {address} {PORT} {count} /run/pause");
        let pid = cluster.sh(CLIENT, &format!("{MORE_FILES}; rm -f /run/pause; {script}"))?;
        Ok(Self { cluster, pid })
    }

    /// Ends the measurement, and passes on the result of the move.
    fn stop_after(&self, downtime: Result<f64>) -> Result<f64> {
        thread::sleep(AFTERMATH);
        self.cluster.sh(CLIENT, &format!("kill {}", self.pid)).and(downtime)
    }

    /// Returns the pause and the downtime. Fails if a connection has broken.
    fn finish(&self, downtime: Result<f64>) -> Result<[f64; 2]> {
        let pause = guests::number(self.cluster, CLIENT, "timeout 90 cat /run/pause");
        downtime.and_then(|downtime| Ok([pause?, downtime]))
    }
}

/// The requests per second of a server behind proxy sockets, and of the same one before its move.
pub(super) fn proxied(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let mut home = Series::peer("at home", ["requests/s"]);
    let mut away = Series::new("proxied", ["requests/s"]);
    let result = (0..options::rounds()).try_for_each(|_| {
        with_job(cluster, HOME_ADDRESS, |job| {
            let ping = format!("redis-cli -h {HOME_ADDRESS} -p {PORT} ping");
            cluster.sh(CLIENT, &format!("timeout 60 sh -c 'until {ping}; do sleep 0.1; done'"))?;
            home.take(|| throughput(cluster));
            away.take(|| {
                migrate(cluster, job)?;
                profile::during(cluster, "proxied", || throughput(cluster))
            });
            Ok(())
        })
    });
    let what = format!("{ACTIVE_CLIENTS} active clients: proxied to at home");
    away.compare(report, &what, &home, 0, Bar::AtLeast(0.5));
    result
}

fn throughput(cluster: &Cluster) -> Result<[f64; 1]> {
    let script = format!("{SCRIPTS}/throughput.py {HOME_ADDRESS} {PORT} {ACTIVE_CLIENTS}");
    Ok([guests::number(cluster, CLIENT, &format!("timeout 120 python3 -S {script}"))?])
}

/// Runs `work` with the job of a new server that has this address.
fn with_job<T>(cluster: &Cluster, address: &str, work: impl FnOnce(u32) -> Result<T>) -> Result<T> {
    let own = if address == JOB_ADDRESS { format!("--addr {address}/24") } else { String::new() };
    let line = format!("{MORE_FILES}; clusterctl run -d --no-balance {own} -- {SERVER} {PORT}");
    let job = cluster.sh(HOME, &line)?.parse()?;
    let result = work(job);
    guests::end_job(cluster, job).and(result)
}

/// Returns the downtime in milliseconds.
fn migrate(cluster: &Cluster, job: u32) -> Result<f64> {
    let result = cluster.json(HOME, &format!("migrate {job} --to node{TARGET}"))?;
    let freeze_us = result["items"][0]["freeze_us"].as_f64();
    Ok(freeze_us.with_context(|| format!("no downtime in {result}"))? / 1e3)
}
