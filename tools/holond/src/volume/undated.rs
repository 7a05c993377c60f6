//! Decides about a copy for which the stamp proves nothing.
//!
//! A repair waives the stamps, because the administrator may overwrite them. A copy that has not
//! been running since may thus be a snapshot of any age. The stamp also says nothing about damage
//! to the superblock, which DRBD could spread to the other copy.

use super::catalog::{self, Named};
use super::cause::{self, Cause};
use super::content::Content;
use super::drbd::{Data, Resource, Status};
use super::requests::DescribeReplica;
use super::{device, owner, stamp};
use crate::cluster::Cluster;
use crate::rpc::QUERY_TIME;
use anyhow::{bail, Context, Result};
use holon_cluster_state::volumes::Refusal;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::os::unix::fs::FileExt;

/// The cluster version that has added [`DescribeReplica`]. Only for cluster version 10.
const VERSION: u32 = 11;

#[derive(Debug, thiserror::Error)]
#[error("the node's copy may be an older one, and is refilled; see `clusterctl volume list`")]
pub(super) struct Undated;

/// What a node says about its copy.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Description {
    status: Option<Status>,
    /// A hash of the superblock, which changes when the file system is used.
    digest: String,
    has_file_system: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Start,
    Refill,
    /// Either copy may be the good one, so neither is overwritten.
    Wait,
}

fn is_undated(named: &Named, node: u32, content: Content) -> bool {
    let volume = &named.volume;
    let is_in_doubt = stamp::is_waived(volume, node) || !content.has_file_system();
    volume.file_system.is_some() && content.is_used_copy() && is_in_doubt
}

/// Whether this node's running copy has left the other one, and must not simply catch up. Its
/// machine may have been restored together with its memory.
pub(super) fn has_strayed(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> bool {
    let own = cluster.node.own();
    named.volume.stale == Some(own)
        && resource.is(|it| !it.is_connected && !it.is_primary)
        && resource.content().is_ok_and(|it| is_undated(named, own, it))
}

fn digest(resource: &Resource<'_>) -> Result<String> {
    let (path, mut block) = (resource.backing().path, [0; 4096]);
    let read = device::open_copy(&path)?.read_exact_at(&mut block, 0);
    read.with_context(|| format!("cannot read {path}"))?;
    Ok(hex::encode(Sha256::digest(block)))
}

/// The answer to [`DescribeReplica`].
pub(super) fn describe(cluster: &Cluster, name: &str) -> Result<Description> {
    let named = catalog::find(cluster, name)?;
    let resource = Resource::of(&cluster.node.config, &named).context(Refusal::NoCopy)?;
    let has_file_system = resource.content()?.has_file_system();
    Ok(Description { status: resource.status(), digest: digest(&resource)?, has_file_system })
}

fn ask(cluster: &Cluster, named: &Named, peer: u32) -> Option<Description> {
    let request = DescribeReplica { name: named.name.clone() };
    owner::is_alive(cluster, peer).then(|| cluster.call(peer, &request, QUERY_TIME).ok())?
}

/// Whether a node runs a release that cannot describe its copy.
fn is_older_release(cluster: &Cluster, node: u32) -> bool {
    let version = cluster.state().versions.get(&node).and_then(|it| it.parse::<u32>().ok());
    version.is_some_and(|it| it < VERSION)
}

/// Whether the copy on `peer` lacks the volume's file system, as far as its release can tell.
pub(super) fn is_damaged(cluster: &Cluster, named: &Named, peer: u32) -> Result<bool> {
    let answer = ask(cluster, named, peer).map(|it| !it.has_file_system);
    let answer = answer.or_else(|| is_older_release(cluster, peer).then_some(false));
    answer.with_context(|| format!("cannot ask {} about its copy", cluster.node.config.name(peer)))
}

/// Fails if a refill would overwrite the only copy that has the volume's file system. It may have
/// been restored because of the damage to the other one.
pub(super) fn check_refill(
    cluster: &Cluster,
    named: &Named,
    resource: &Resource<'_>,
) -> Result<()> {
    if resource.content()?.has_file_system() && is_damaged(cluster, named, resource.peer)? {
        cause::record(cluster, named, Cause::Spared);
        bail!("the other copy lacks the volume's file system, so this one is kept");
    }
    Ok(())
}

/// Judges a current copy by the other current one. No write has completed since they have parted,
/// so they should be equal. A copy that `was_primary` may be a snapshot from amid the repair, which
/// its superblock need not show.
fn compare(digest: &str, was_primary: bool, other: Option<Description>) -> Verdict {
    let Some(other) = other else { return Verdict::Wait };
    let is_equal = other.digest == digest;
    match other.status.filter(|it| it.own == Data::UpToDate) {
        Some(it) if it.is_primary || was_primary || !is_equal => Verdict::Refill,
        _ if is_equal => Verdict::Start,
        _ => Verdict::Wait,
    }
}

/// Fails unless this node's stopped copy may start as it is; with [`Undated`] if it has to be
/// refilled. `named` must be up to date.
pub(super) fn verify(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> Result<()> {
    let (own, peer, content) = (cluster.node.own(), resource.peer, resource.content()?);
    let verdict = match named.volume.stale {
        _ if !is_undated(named, own, content) => Verdict::Start,
        Some(node) if node == own => Verdict::Refill,
        // There is nothing to compare it with.
        Some(_) => Verdict::Start,
        None => match ask(cluster, named, peer) {
            // That release would start it too, unless it is damaged.
            None if is_older_release(cluster, peer) && content.has_file_system() => Verdict::Start,
            other => {
                let was_primary = content.metadata.is_some_and(|it| it.was_primary);
                compare(&digest(resource)?, was_primary, other)
            }
        },
    };
    match verdict {
        Verdict::Start => Ok(()),
        Verdict::Refill => bail!(Undated),
        Verdict::Wait => {
            cause::record(cluster, named, Cause::Undated);
            bail!("the node's copy may be an older one; see `clusterctl volume list`")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::content::tests::{set_path, volume, Image, STAMP, WAIVED};
    use crate::volume::drbd::tests::status_of;

    /// Calls `act` for the image as the copy on node 0. Node 1 has this version, and is down.
    fn with_copy<T>(
        image: &Image,
        mut named: Named,
        version: u32,
        act: impl FnOnce(&Cluster, &Named, &Resource<'_>) -> T,
    ) -> T {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().versions.insert(1, version.to_string());
        set_path(&mut named, Some(image.path()));
        let resource = Resource::of(&cluster.node.config, &named).expect("a copy");
        act(&cluster, &named, &resource)
    }

    /// Whether node 0 starts the image, and if not, whether it refills it.
    fn start(image: &Image, named: Named) -> Result<(), bool> {
        with_copy(image, named, VERSION, verify).map_err(|it| it.is::<Undated>())
    }

    #[test]
    fn only_a_sound_copy_meets_one_of_the_previous_release_unchecked() {
        let image = Image::new();
        let starts = |stamp| with_copy(&image, volume(None, stamp), VERSION - 1, verify).is_ok();
        assert!(starts(WAIVED));
        image.write(0, &[0; 4096]);
        assert!(!starts(STAMP));
    }

    #[test]
    fn a_file_system_is_not_overwritten_before_the_other_node_has_reported_its_own() {
        let image = Image::new();
        let may_refill =
            |version| with_copy(&image, volume(Some(0), WAIVED), version, check_refill).is_ok();
        assert_eq!([VERSION, VERSION - 1].map(may_refill), [false, true]);
        image.write(0, &[0; 4096]);
        assert!(may_refill(VERSION), "it has none to lose");
    }

    #[test]
    fn a_waived_stamp_does_not_count_as_found() {
        let image = Image::new();
        for (stale, expected) in [(Some(0), Err(true)), (None, Err(false)), (Some(1), Ok(()))] {
            assert_eq!(start(&image, volume(stale, WAIVED)), expected, "{stale:?}");
            assert_eq!(start(&image, volume(stale, STAMP)), Ok(()), "{stale:?}");
        }
        image.set_generation(4);
        assert_eq!(start(&image, volume(Some(0), WAIVED)), Ok(()), "it has been emptied");
    }

    #[test]
    fn a_damaged_copy_does_not_meet_the_other_one_unchecked() {
        let image = Image::new();
        image.write(0, &[0; 4096]);
        assert_eq!(start(&image, volume(None, STAMP)), Err(false));
        assert_eq!(start(&image, volume(Some(0), STAMP)), Err(true));
    }

    #[test]
    fn an_unknown_disk_is_not_refilled() {
        let image = Image::new();
        image.write(32, &[8; 16]);
        assert_eq!(start(&image, volume(Some(0), WAIVED)), Ok(()));
    }

    #[test]
    fn a_current_copy_is_overwritten_only_from_one_that_has_kept_running() {
        use Verdict::{Refill, Start, Wait};
        for (other, expected) in [
            (None, [Start, Start, Wait]),
            (Some("Secondary/Unknown ds:Consistent"), [Start, Start, Wait]),
            (Some("Secondary/Unknown ds:UpToDate"), [Start, Refill, Refill]),
            (Some("Primary/Unknown ds:UpToDate"), [Refill, Refill, Refill]),
        ] {
            let status = other.map(|it| status_of(&format!("cs:WFConnection ro:{it}/DUnknown"), 0));
            let verdicts = [("a", false), ("a", true), ("b", false)].map(|(own, was_primary)| {
                compare(
                    own,
                    was_primary,
                    Some(Description { status, digest: "a".into(), has_file_system: true }),
                )
            });
            assert_eq!(verdicts, expected, "{other:?}");
        }
    }
}
