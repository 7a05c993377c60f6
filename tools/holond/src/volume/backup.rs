//! Reads an image of a mirror from its standby copy.
//!
//! A disconnected copy stays as it was at one instant. The service is thus never frozen, and the
//! keeper connects the copy again after the backup, or after a crash of the daemon.

use super::catalog::Named;
use super::drbd::{Resource, Status};
use super::{device, stamp};
use crate::cluster::Cluster;
use anyhow::{ensure, Context, Result};
use holon_api::frame::{Connection, BLOB_LEN_MAX};
use holon_api::request::Reply;
use holon_api::volume::VolumeReply;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

const PROGRESS_TIME: Duration = Duration::from_secs(5);

pub(super) fn send(cluster: &Cluster, connection: &Connection, name: &str) -> Result<String> {
    Named::during_turn(cluster, name, |named| {
        let (config, volume) = (&cluster.node.config, &named.volume);
        let (_, standby) = volume.storage.sides(volume.node).context(
            "it is not a mirror; take a snapshot on the storage, or stop its service and use \
             `clusterctl volume mount`",
        )?;
        let resource = Resource::of(config, named).filter(|it| !it.is(|it| it.is_primary));
        let resource = resource.with_context(|| {
            format!("run this on {}, which has the standby copy", config.name(standby.node))
        })?;
        ensure!(
            volume.stale.is_none() && resource.is(Status::is_in_sync),
            "it is degraded; wait until `clusterctl volume list` shows it as ok"
        );
        stamp::verify(cluster, named)?;
        resource.disconnect()?;
        let is_still = || resource.is(|it| it.is_standalone && it.has_data());
        ensure!(is_still(), "the copy has not stopped; try again");
        let size = resource.size()?;
        stream(&device::open_copy(&resource.backing().path)?, size, connection)?;
        ensure!(is_still(), "the copy has been changed meanwhile; try again");
        Ok(format!("saved an image of {} MiB of volume {name}", size >> 20))
    })
}

/// Sends the parts that are not zero, and the last one, which gives the image its size.
fn stream(file: &File, size: u64, connection: &Connection) -> Result<()> {
    let (mut buffer, zeros) = (vec![0; BLOB_LEN_MAX], vec![0; BLOB_LEN_MAX]);
    let (mut offset, mut reported) = (0, Instant::now());
    while offset < size {
        let bytes = &mut buffer[..(size - offset).min(BLOB_LEN_MAX as u64) as usize];
        file.read_exact_at(bytes, offset).context("cannot read the copy")?;
        let end = offset + bytes.len() as u64;
        if end == size || *bytes != *zeros {
            connection.send_with(&Reply::Volume(VolumeReply::Data(offset)), bytes, &[])?;
        }
        if reported.elapsed() >= PROGRESS_TIME {
            let line = format!("read {} of {} MiB", end >> 20, size >> 20);
            connection.send(&Reply::Progress { line })?;
            reported = Instant::now();
        }
        offset = end;
    }
    Ok(())
}
