//! Configures this node's side of a mirror, and reads its state.

use super::backing::{self, Backing};
use super::catalog::{self, Named};
use super::content::Content;
use super::device::{self, run};
use super::netlink::{self, Link};
use super::stamp;
use crate::config::Config;
use anyhow::{ensure, Context, Result};
use holon_cluster_state::volumes::{Mirror, Replica, Storage};
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

const PROC: &str = "/proc/drbd";
/// How long a shutdown waits for DRBD to let go of a disk.
const DETACH_TIME: Duration = Duration::from_secs(2);

/// What DRBD knows about the data of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Data {
    UpToDate,
    /// It was up to date when it was stopped, and has not met the other copy since.
    Consistent,
    Behind,
    Failed,
    Unknown,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) is_connected: bool,
    /// It does not even try to connect.
    pub(super) is_standalone: bool,
    pub(super) is_primary: bool,
    pub(super) peer_is_primary: bool,
    pub(super) is_suspended: bool,
    pub(super) own: Data,
    pub(super) peer: Data,
    pub(super) unsynced_kib: u64,
    /// Its own copy is amid a resynchronization, and thus not the image of any instant.
    #[serde(default)]
    pub(super) is_torn: bool,
    /// It has let go of its disk. One that has only failed is still open.
    #[serde(default)]
    is_detached: bool,
    /// It is connected, and no resynchronization is running or about to begin.
    #[serde(default)]
    is_settled: bool,
}

impl Status {
    /// Finds a minor in the text of `/proc/drbd`.
    pub(super) fn parse(text: &str, minor: u16) -> Option<Self> {
        let start = format!("{minor}:");
        let mut words = text.split_whitespace().skip_while(|word| *word != start).skip(1);
        let connection = words.next()?.strip_prefix("cs:")?;
        let (role, peer_role) = words.next()?.strip_prefix("ro:")?.split_once('/')?;
        let (own, peer) = words.next()?.strip_prefix("ds:")?.split_once('/')?;
        let data = |word: &str| match word {
            "UpToDate" => Data::UpToDate,
            "Consistent" => Data::Consistent,
            "Inconsistent" | "Outdated" => Data::Behind,
            "Diskless" | "Failed" => Data::Failed,
            _ => Data::Unknown,
        };
        Some(Self {
            is_connected: peer_role != "Unknown",
            is_standalone: connection == "StandAlone",
            is_primary: role == "Primary",
            peer_is_primary: peer_role == "Primary",
            // The letter of the protocol comes first, unless the resource stands alone.
            is_suspended: words.find(|word| word.len() > 1)?.starts_with('s'),
            is_torn: own == "Inconsistent",
            is_detached: own == "Diskless",
            is_settled: connection == "Connected",
            own: data(own),
            peer: data(peer),
            unsynced_kib: words.find_map(|word| word.strip_prefix("oos:"))?.parse().ok()?,
        })
    }

    pub(super) fn is_in_sync(self) -> bool {
        self.is_connected && self.own == Data::UpToDate && self.peer == Data::UpToDate
    }

    /// Whether the peer has all writes. The disk states alone miss those of a stalled mirror.
    pub(super) fn is_replicated(self) -> bool {
        self.is_in_sync() && self.unsynced_kib == 0
    }

    /// Whether the peer lacks writes, or gets none, and DRBD does nothing about it.
    pub(super) fn is_stalled(self) -> bool {
        let is_ahead = self.peer == Data::Behind || (self.is_in_sync() && self.unsynced_kib > 0);
        self.is_settled && self.own == Data::UpToDate && !self.peer_is_primary && is_ahead
    }

    pub(super) fn has_data(self) -> bool {
        matches!(self.own, Data::UpToDate | Data::Consistent)
    }
}

/// Loads the driver.
pub(super) fn load() -> Result<()> {
    if !Path::new(PROC).exists() {
        run("modprobe", &["drbd"])?;
    }
    let is_known = fs::read_to_string(PROC)?.starts_with("version: 8.4");
    ensure!(is_known, "mirrors need the kernel's own DRBD 8.4, but another version is loaded");
    Ok(())
}

/// This node's side of a mirror.
pub(super) struct Resource<'a> {
    config: &'a Config,
    named: &'a Named,
    mirror: &'a Mirror,
    own: &'a Replica,
    /// The slot of the other side.
    pub(super) peer: u32,
}

impl<'a> Resource<'a> {
    pub(super) fn of(config: &'a Config, named: &'a Named) -> Option<Self> {
        let Storage::Mirror(mirror) = &named.volume.storage else { return None };
        let (own, peer) = named.volume.storage.sides(config.own)?;
        Some(Self { config, named, mirror, own, peer: peer.node })
    }

    /// Its state, if it has been started.
    pub(super) fn status(&self) -> Option<Status> {
        // Without the file, the minor may still belong to a volume that was removed.
        let text = fs::read_to_string(PROC).ok().filter(|_| self.named.file("res").exists())?;
        Status::parse(&text, self.mirror.number)
    }

    pub(super) fn is(&self, test: impl FnOnce(Status) -> bool) -> bool {
        self.status().is_some_and(test)
    }

    /// Whether a copy that is not stale in the log is known to have every completed write.
    ///
    /// DRBD continues on the other copy after a disk error, before the log or the failed disk can
    /// record that. A restarted copy must therefore meet the other one first, unless the owner has
    /// given up its own. DRBD starts a copy that was running alone as up to date.
    pub(super) fn is_complete(&self, own: Data) -> bool {
        let volume = &self.named.volume;
        let is_heir = volume.node == self.peer && volume.stale == Some(self.peer);
        own == Data::UpToDate || (own == Data::Consistent && is_heir)
    }

    /// Runs a command of `drbdsetup` on the device.
    pub(super) fn setup(&self, words: &[&str]) -> Result<()> {
        log::info!("volume {}: drbdsetup {}", self.named.name, words.join(" "));
        let minor = self.mirror.number.to_string();
        run("drbdsetup", &[words, &[minor.as_str()]].concat()).map(drop)
    }

    fn admin(&self, command: &str) -> Result<()> {
        log::info!("volume {}: drbdadm {command}", self.named.name);
        let file = self.named.file("res").display().to_string();
        run("drbdadm", &["-c", &file, command, &self.named.label()]).map(drop)
    }

    /// Drops the connection without waiting for the peer.
    pub(super) fn disconnect(&self) -> Result<()> {
        let has_link = || self.is(|it| !it.is_standalone);
        let Some(link) = self.last_link().filter(|_| has_link()) else { return Ok(()) };
        log::info!("volume {}: disconnecting", self.named.name);
        link.disconnect().or_else(|error| if has_link() { Err(error) } else { Ok(()) })
    }

    /// Completes the suspended writes without the peer, which must be stale in the log. The caller
    /// has had the volume's turn since it logged that, so nothing can include or connect the peer.
    pub(super) fn resume_alone(&self) -> Result<()> {
        // A handshake at the same time could take the copies to be equal.
        self.disconnect()?;
        ensure!(self.is(|it| it.is_standalone), "it is still connecting");
        log::info!("volume {}: resuming on one copy", self.named.name);
        netlink::resume(self.mirror.number)
    }

    /// Disconnects a stalled mirror so that the next connection sends what the peer lacks. Without
    /// a new generation of data, DRBD would take the copies to be equal. The caller has the
    /// volume's turn, and the log must bar the peer from taking the volume.
    pub(super) fn prepare_resync(&self, stalled: Status) -> Result<()> {
        log::warn!("volume {}: DRBD has left the other copy behind; reconnecting", self.named.name);
        self.disconnect()?;
        if stalled.is_primary && stalled.peer == Data::UpToDate {
            // DRBD starts the generation itself. A second one could make the copies unrelated.
            return Ok(());
        }
        self.setup(&["new-current-uuid"])
    }

    /// Ends the suspended writes, because another node has taken the volume.
    pub(super) fn abandon(&self, patience: Duration) -> Result<()> {
        self.disconnect()?;
        detach_and_resume(|words| self.setup(words), || self.status(), || Ok(()), patience)
    }

    pub(super) fn demote(&self) -> Result<()> {
        if self.is(|it| it.is_suspended) {
            // This may wait for the handler.
            return self.setup(&["secondary"]);
        }
        log::info!("volume {}: demoting", self.named.name);
        netlink::demote(self.mirror.number)
    }

    pub(super) fn stop(&self) -> Result<()> {
        stop(&self.named.file("res"))
    }

    /// The copy's device or file.
    pub(super) fn backing(&self) -> Backing {
        Backing::new(self.named, self.own.path.as_deref())
    }

    pub(super) fn content(&self) -> Result<Content> {
        Content::read(self.named, self.own.node, &self.backing())
    }

    /// Destroys the copy's data, and writes new metadata.
    pub(super) fn initialize(&self) -> Result<()> {
        self.stop()?;
        let backing = self.backing();
        backing.erase(self.mirror.bytes)?;
        backing.with_device(None, |disk| self.create_metadata(disk))?;
        stamp::forget_verdict(self.named);
        Ok(())
    }

    /// The same for a restored copy that is stopped. No crash leaves it without metadata.
    pub(super) fn recycle(&self) -> Result<()> {
        self.backing().recycle(self.mirror.bytes, |disk| self.create_metadata(disk))?;
        stamp::forget_verdict(self.named);
        Ok(())
    }

    fn create_metadata(&self, disk: &str) -> Result<()> {
        let minor = self.mirror.number.to_string();
        run("drbdmeta", &["--force", &minor, "v08", disk, "internal", "create-md"])?;
        backing::label(disk, self.named.volume.id)
    }

    /// Attaches the disk unless that has happened, and starts to connect if it `may_connect`. It
    /// must be disconnected.
    pub(super) fn start(&self, may_connect: bool) -> Result<()> {
        load()?;
        if self.status().is_none() {
            let backing = self.backing();
            let limit = backing.size_before_growth()?;
            let attached = backing.with_device(limit, |disk| self.attach(disk));
            // A resource without its disk would look as if that had failed.
            attached.inspect_err(|_| drop(self.stop()))?;
            if limit.is_some() {
                // This only moves the metadata. DRBD refuses `--assume-clean` before it connects.
                self.expose_growth().and_then(|()| self.setup(&["resize"]))?;
            }
        }
        let link = self.link();
        self.named.write_file("link", &serde_json::to_string(&link)?)?;
        if !may_connect {
            return Ok(());
        }
        log::info!("volume {}: connecting to {}", self.named.name, link.peer);
        link.connect(&self.named.label(), self.config.timescale)
    }

    /// Gives the disk of the running copy the size of its device or file.
    pub(super) fn expose_growth(&self) -> Result<()> {
        let text = fs::read_to_string(self.named.file("res"))?;
        let disk = text.split_once("disk \"").and_then(|(_, rest)| rest.split('"').next());
        self.backing().expose(disk.context("its configuration names no disk")?)
    }

    /// Moves the metadata to the end of the disk, and grows to the size of the smaller copy. The
    /// new part needs no resynchronization, for the same reason as a new mirror.
    pub(super) fn resize(&self) -> Result<()> {
        self.setup(&["resize", "--assume-clean=yes"])
    }

    /// The size of the running mirror, which excludes the metadata.
    pub(super) fn size(&self) -> Result<u64> {
        let sectors = fs::read_to_string(format!("/sys/block/drbd{}/size", self.mirror.number))?;
        Ok(sectors.trim().parse::<u64>()? * 512)
    }

    fn attach(&self, disk: &str) -> Result<()> {
        let content = self.content()?;
        content.check(self.named, self.own.node, &self.backing().path)?;
        if content.is_copy() && content.metadata.is_some_and(|it| it.volume.is_none()) {
            backing::label(disk, self.named.volume.id)?;
        }
        backing::complete_move(disk)?;
        self.named.write_file("res", &self.text(disk))?;
        ["new-resource", "new-minor", "attach"].into_iter().try_for_each(|it| self.admin(it))
    }

    /// Whether the resource was started with the present peer and addresses.
    pub(super) fn is_configured(&self) -> bool {
        self.last_link() == Some(self.link())
    }

    fn last_link(&self) -> Option<Link> {
        link_of(&self.named.file("res"))
    }

    fn link(&self) -> Link {
        let own = self.config.own_node().addr.ip();
        let peer = match (self.config.node(self.peer), own) {
            (Some(node), _) => node.addr.ip(),
            // The peer has left the cluster, but the remaining copy must still start.
            (None, IpAddr::V4(_)) => Ipv4Addr::LOCALHOST.into(),
            (None, IpAddr::V6(_)) => Ipv6Addr::LOCALHOST.into(),
        };
        let [own, peer] = [own, peer].map(|ip| SocketAddr::new(ip, self.mirror.number));
        Link { own, peer, secret: self.mirror.secret.clone() }
    }

    /// The file for `drbdadm`, which would put a secret into the arguments of `drbdsetup`. It does
    /// not name this host, because the handler must still be found after a change of that name.
    fn text(&self, disk: &str) -> String {
        let (name, label, number) = (&self.named.name, self.named.label(), self.mirror.number);
        let Link { own, peer, .. } = self.link();
        let family = if own.is_ipv4() { "ipv4" } else { "ipv6" };
        format!(
            r#"global {{ usage-count no; disable-ip-verification; }}
resource {label} {{
  device minor {number};
  meta-disk internal;
  disk {{ fencing resource-and-stonith; c-fill-target 1M; c-min-rate 4M; }}
  handlers {{ fence-peer "exec /usr/sbin/holond fence-peer {name}"; }}
  on "_this_host" {{ disk "{disk}"; address {family} {own}; }}
  on holon-peer {{ disk /dev/null; address {family} {peer}; }}
}}
"#
        )
    }
}

/// A forced detach only marks the disk as failed, and DRBD's worker lets go of it later. Resuming
/// before that starts a new generation of data in the disk's metadata, which the new owner then
/// rejects as a split brain. Requests that wait for the activity log keep the disk open until they
/// are resumed, so the wait needs a limit. `disconnect` is called after it.
fn detach_and_resume(
    setup: impl Fn(&[&str]) -> Result<()>,
    status: impl Fn() -> Option<Status>,
    disconnect: impl FnOnce() -> Result<()>,
    patience: Duration,
) -> Result<()> {
    setup(&["detach", "--force"])?;
    if !device::wait(patience, || status().is_none_or(|it| it.is_detached)) {
        log::warn!("DRBD still uses a detached disk; if it stays behind, see `volume replace`");
    }
    disconnect()?;
    setup(&["resume-io"])
}

/// The files of the resources that this node has started.
pub(super) fn started() -> Vec<PathBuf> {
    catalog::files("res")
}

fn link_of(file: &Path) -> Option<Link> {
    serde_json::from_slice(&fs::read(file.with_extension("link")).ok()?).ok()
}

/// The device of the resource with this file. Its minor is the number of its port.
pub(super) fn device_of(file: &Path) -> Option<String> {
    link_of(file).map(|it| format!("/dev/drbd{}", it.own.port()))
}

/// Stops the resource with this file. That fails while it is mounted.
pub(super) fn stop(file: &Path) -> Result<()> {
    if file.exists() {
        let label = file.file_stem().unwrap_or_default().to_string_lossy();
        log::info!("stopping the mirror {label}");
        run("drbdsetup", &["down", &label])?;
        // Another thread may have been faster.
        let _ = fs::remove_file(file.with_extension("link"));
        let _ = fs::remove_file(file);
    }
    Ok(())
}

/// Makes the resource with this file fail its I/O, which would otherwise wait for the daemon.
///
/// The disk goes before the connection. Otherwise DRBD would report success for the writes in
/// flight that only this copy has, and the other copy may become the source of both.
pub(super) fn cut_off(file: &Path) -> Result<()> {
    let link = link_of(file).with_context(|| format!("{} has no link", file.display()))?;
    let (number, minor) = (link.own.port(), link.own.port().to_string());
    let status = || Status::parse(&fs::read_to_string(PROC).ok()?, number);
    let disconnect = || match status().is_some_and(|it| !it.is_standalone) {
        true => link.disconnect(),
        false => Ok(()),
    };
    let setup = |words: &[&str]| run("drbdsetup", &[words, &[minor.as_str()]].concat()).map(drop);
    detach_and_resume(setup, status, disconnect, DETACH_TIME)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holon_cluster_state::volumes::{FileSystem, Volume};
    use std::cell::Cell;

    fn ext4(uuid: &str) -> FileSystem {
        FileSystem { kind: "ext4".into(), uuid: uuid.into() }
    }

    /// A mirror on nodes 0 and 1 that `node` owns.
    pub(in crate::volume) fn mirror(node: u32, stale: Option<u32>) -> Named {
        let replicas = [0, 1].map(|node| Replica { node, path: None });
        let mirror = Mirror { number: 290, secret: "hush".into(), bytes: 1, replicas };
        let (storage, file_system) = (Storage::Mirror(mirror), Some(ext4("own")));
        let volume = Volume {
            id: 1,
            storage,
            uid: 0,
            file_system,
            node,
            job: None,
            epoch: 1,
            stale,
            revision: 0,
            stamps: [].into(),
            is_in_repair: false,
        };
        Named { name: "data".into(), volume }
    }

    /// Calls `act` with node 0's side of a [`mirror`].
    fn with_mirror<T>(node: u32, stale: Option<u32>, act: impl FnOnce(&Resource<'_>) -> T) -> T {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let named = mirror(node, stale);
        act(&Resource::of(&cluster.node.config, &named).expect("a copy"))
    }

    #[test]
    fn drbdadm_does_not_get_the_secret() {
        assert!(!with_mirror(0, None, |it| it.text("/dev/vdb")).contains("hush"));
    }

    #[test]
    fn each_minor_has_its_own_status() {
        let text = "version: 8.4.11 (api:1/proto:86-101)\n\n290: cs:Unconfigured\n\
            291: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----\n ns:0 oos:8\n\
            292: cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----\n ns:0 oos:0\n";
        let status = |minor| Status::parse(text, minor);
        assert!(status(290).is_none() && status(29).is_none());
        let (cut, whole) = (status(291).expect("listed"), status(292).expect("listed"));
        assert!(cut.is_suspended && cut.is_standalone && cut.is_primary && !cut.is_in_sync());
        assert!(whole.is_in_sync() && whole.peer_is_primary && !whole.is_suspended);
        assert_eq!(cut.unsynced_kib, 8);
    }

    /// The status for the three states in a line of `/proc/drbd`.
    pub(in crate::volume) fn status_of(states: &str, unsynced_kib: u64) -> Status {
        Status::parse(&format!("0: {states} C r----- oos:{unsynced_kib}"), 0).expect("valid")
    }

    #[test]
    fn a_mirror_is_stalled_only_if_no_resynchronization_will_come() {
        for (states, unsynced, expected) in [
            ("cs:Connected ro:Primary/Secondary ds:UpToDate/Inconsistent", 0, true),
            ("cs:Connected ro:Secondary/Secondary ds:UpToDate/UpToDate", 8, true),
            ("cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate", 0, false),
            ("cs:Connected ro:Primary/Secondary ds:UpToDate/Diskless", 8, false),
            ("cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate", 8, false),
            ("cs:Connected ro:Secondary/Secondary ds:Inconsistent/Inconsistent", 8, false),
            ("cs:WFBitMapS ro:Primary/Secondary ds:UpToDate/Outdated", 8, false),
            ("cs:SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent", 8, false),
            ("cs:WFConnection ro:Primary/Unknown ds:UpToDate/Inconsistent", 8, false),
        ] {
            assert_eq!(status_of(states, unsynced).is_stalled(), expected, "{states}");
        }
    }

    #[test]
    fn a_copy_disconnects_and_resumes_only_without_its_disk_or_after_the_limit() {
        for (patience, expected) in
            [(Duration::from_secs(60), "Diskless"), (Duration::ZERO, "Failed")]
        {
            let (polls, resumed) = (Cell::new(0), Cell::new(None));
            let disk = || if polls.get() < 3 { "Failed" } else { "Diskless" };
            let setup = |words: &[&str]| {
                resumed.set((words == ["resume-io"]).then(disk));
                Ok(())
            };
            let status = || {
                polls.set(polls.get() + 1);
                let disk = disk();
                let line =
                    format!("0: cs:StandAlone ro:Primary/Unknown ds:{disk}/DUnknown s- oos:0");
                Some(Status::parse(&line, 0).expect("valid"))
            };
            let disconnected = Cell::new(None);
            let disconnect = || {
                disconnected.set(resumed.get().is_none().then(disk));
                Ok(())
            };
            detach_and_resume(setup, status, disconnect, patience).expect("no command fails");
            assert_eq!([disconnected.get(), resumed.get()], [Some(expected); 2]);
        }
    }

    #[test]
    fn a_restarted_copy_is_not_promoted_alone() {
        for (owner, stale, restarted) in
            [(0, None, false), (1, None, false), (0, Some(1), false), (1, Some(1), true)]
        {
            let states = [Data::UpToDate, Data::Consistent, Data::Behind, Data::Failed];
            let complete = with_mirror(owner, stale, |it| states.map(|own| it.is_complete(own)));
            assert_eq!(complete, [true, restarted, false, false], "{owner} {stale:?}");
        }
    }
}
