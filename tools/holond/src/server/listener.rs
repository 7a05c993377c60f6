//! Creates the socket and accepts clients.

use super::{dispatch, Api};
use crate::host::caller::{Caller, Clients};
use crate::host::tasks;
use crate::host::users::GROUP;
use anyhow::{Context, Result};
use holon_api::SOCKET_PATH;
use nix::unistd::{chown, Gid, Group, Uid};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) fn listen(api: &Arc<Api>) -> Result<()> {
    let listener =
        bind(Path::new(SOCKET_PATH)).with_context(|| format!("cannot listen on {SOCKET_PATH}"))?;
    log::info!("{} (slot {}) is ready", api.node.name(), api.node.own());
    notify_systemd("READY=1");
    let clients = Arc::new(Clients::default());
    for socket in listener.incoming() {
        match socket {
            Ok(socket) => admit(api, &clients, socket),
            Err(error) => {
                log::warn!("cannot accept a client on {SOCKET_PATH}: {error}");
                // The likely cause is a lack of descriptors, so an immediate retry would fail too.
                std::thread::sleep(ACCEPT_PAUSE);
            }
        }
    }
    Ok(())
}

/// The socket gets its name last, so that a client that waits for it is never refused permission.
fn bind(path: &Path) -> Result<UnixListener> {
    let draft = path.with_extension("new");
    let _ = fs::remove_file(&draft);
    let listener = UnixListener::bind(&draft)?;
    admit_group(&draft)?;
    fs::rename(&draft, path)?;
    Ok(listener)
}

/// Lets the group's members connect. Each request is then authorized by the caller's UID.
fn admit_group(socket: &Path) -> Result<()> {
    let group = Group::from_name(GROUP).ok().flatten().map(|group| group.gid);
    if group.is_none() {
        log::error!(
            "the group {GROUP} does not exist, so only root can use clusterctl here: run `groupadd \
             --system {GROUP}`, add users to it, and restart holond"
        );
    }
    chown(socket, Some(Uid::from_raw(0)), group.or(Some(Gid::from_raw(0))))?;
    Ok(fs::set_permissions(socket, Permissions::from_mode(0o660))?)
}

/// Serves a client on a new thread, or closes the connection if there are too many clients.
fn admit(api: &Arc<Api>, clients: &Arc<Clients>, socket: UnixStream) {
    let Ok(caller) = Caller::of(&socket) else { return };
    let Some(seat) = clients.admit(caller.uid) else { return };
    let api = api.clone();
    tasks::spawn(move || {
        dispatch::serve(&api, socket, caller);
        drop(seat);
    });
}

fn notify_systemd(word: &str) {
    let Ok(path) = std::env::var("NOTIFY_SOCKET") else {
        return;
    };
    let socket = UnixDatagram::unbound();
    if let Err(error) = socket.and_then(|socket| socket.send_to(word.as_bytes(), path)) {
        log::warn!("cannot notify systemd: {error}");
    }
}
