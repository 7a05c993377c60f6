//! Reads an image of a mirror from its standby copy.
//!
//! A disconnected copy stays as it was at one instant. The service is thus never frozen, and the
//! keeper connects the copy again after the backup, or after a crash of the daemon.

use super::catalog::Named;
use super::cause::{self, Cause};
use super::drbd::{Resource, Status};
use super::{device, stamp};
use crate::cluster::Cluster;
use anyhow::{bail, ensure, Context, Result};
use holon_api::frame::{Connection, BLOB_LEN_MAX};
use holon_api::request::Reply;
use holon_api::volume::VolumeReply;
use holon_api::EventKind;
use std::fs::File;
use std::io::ErrorKind;
use std::net::Shutdown;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

const PROGRESS_TIME: Duration = Duration::from_secs(5);
/// How long one send may wait for the client. One that has sent a part succeeds, so a client that
/// reads nothing is dropped after twice this time.
const STALL_TIME: Duration = Duration::from_secs(30);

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
        let renew = || cause::record(cluster, named, Cause::Backup);
        renew();
        named.note(cluster, EventKind::VolumeBackup, config.own);
        let result = read(&resource, connection, renew);
        cause::record(cluster, named, Cause::AfterBackup);
        // The client may not be listening.
        let size =
            result.inspect_err(|why| log::warn!("the backup of {name} has ended: {why:#}"))?;
        Ok(format!("saved an image of {} MiB of volume {name}", size >> 20))
    })
}

/// Disconnects the copy, sends it, and returns its size.
fn read(resource: &Resource<'_>, connection: &Connection, on_progress: impl Fn()) -> Result<u64> {
    resource.disconnect()?;
    let is_still = || resource.is(|it| it.is_standalone && it.has_data());
    ensure!(is_still(), "the copy has not stopped; try again");
    let size = resource.size()?;
    connection.socket().set_write_timeout(Some(STALL_TIME))?;
    stream(&device::open_copy(&resource.backing().path)?, size, connection, on_progress)?;
    ensure!(is_still(), "the copy has been changed meanwhile; try again");
    Ok(size)
}

fn deliver(connection: &Connection, reply: &Reply, bytes: &[u8]) -> Result<()> {
    match connection.send_with(reply, bytes, &[]) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            // The client would take the next reply for the rest of this one.
            connection.socket().shutdown(Shutdown::Both)?;
            bail!("its client has stopped reading")
        }
        result => Ok(result?),
    }
}

/// Sends the parts that are not zero, and the last one, which gives the image its size.
fn stream(file: &File, size: u64, connection: &Connection, on_progress: impl Fn()) -> Result<()> {
    let (mut buffer, zeros) = (vec![0; BLOB_LEN_MAX], vec![0; BLOB_LEN_MAX]);
    let (mut offset, mut reported) = (0, Instant::now());
    while offset < size {
        let bytes = &mut buffer[..(size - offset).min(BLOB_LEN_MAX as u64) as usize];
        file.read_exact_at(bytes, offset).context("cannot read the copy")?;
        let end = offset + bytes.len() as u64;
        if end == size || *bytes != *zeros {
            deliver(connection, &Reply::Volume(VolumeReply::Data(offset)), bytes)?;
        }
        if reported.elapsed() >= PROGRESS_TIME {
            let line = format!("read {} of {} MiB", end >> 20, size >> 20);
            deliver(connection, &Reply::Progress { line }, &[])?;
            on_progress();
            reported = Instant::now();
        }
        offset = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_client_that_does_not_read_is_dropped_and_gets_no_result() {
        let (image, size) = (tempfile::tempfile().expect("a file"), 16 * BLOB_LEN_MAX);
        image.write_all_at(&vec![1; size], 0).expect("written");
        let (daemon, client) = UnixStream::pair().expect("a pair");
        daemon.set_write_timeout(Some(Duration::from_millis(1))).expect("set");
        let (daemon, client) = (Connection::new(daemon), Connection::new(client));
        let error = stream(&image, size as u64, &daemon, || {}).expect_err("it has stalled");
        assert!(error.to_string().contains("stopped reading"), "{error}");
        let error = daemon.send(&Reply::Done { note: String::new() }).expect_err("it is closed");
        assert_eq!(error.kind(), ErrorKind::BrokenPipe);
        while let Ok(Some(frame)) = client.receive::<Reply>() {
            assert!(!matches!(frame.value, Reply::Done { .. }));
        }
    }
}
