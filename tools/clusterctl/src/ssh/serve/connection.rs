//! Greets the client, and starts a thread for each of its streams.

use super::workspace::Area;
use super::{policy, relay};
use crate::args::key::Grant;
use crate::args::Args;
use crate::ssh::store;
use crate::ssh::tunnel::mux::{self, Mux};
use crate::ssh::tunnel::protocol::{Greeting, Service, VERSION};
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::{ApiError, Code};
use std::fs::File;
use std::io;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::sync::{mpsc, Arc};
use std::time::Duration;

const PROBE_PAUSE: Duration = Duration::from_secs(15);
/// How long the threads may take to clean up after the client has gone.
const CLEANUP_TIME: Duration = Duration::from_secs(30);

struct Server {
    grant: Grant,
    area: Area,
}

/// Serves the client on stdin and stdout until it disconnects.
pub(crate) fn run(args: &Args, grant: &Grant) -> Result<u8, ApiError> {
    let uid = nix::unistd::geteuid().as_raw();
    policy::check_login(grant, uid, std::env::var("SSH_ORIGINAL_COMMAND").ok().as_deref())?;
    let server = Server { grant: grant.clone(), area: Area::new(&args.socket)? };
    let greeting = Greeting {
        versions: vec![VERSION],
        uid,
        services: policy::services(grant),
        inherits: true,
    };
    serve(&Arc::new(server), &greeting)
        .map(|()| 0)
        .map_err(|error| ApiError::new(Code::Failure, "cannot serve the client", error))
}

fn serve(server: &Arc<Server>, greeting: &Greeting) -> io::Result<()> {
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    greeting.write(&mut output)?;
    let mux = Mux::new(output);
    let probed = mux.clone();
    mux::spawn(move || {
        while probed.probe().is_ok() {
            std::thread::sleep(PROBE_PAUSE);
        }
    })?;
    let (busy, idle) = mpsc::channel::<()>();
    mux.run(io::stdin().lock(), move |purpose, socket| {
        let service: Service = serde_json::from_slice(purpose)?;
        let (server, busy) = (server.clone(), busy.clone());
        mux::spawn(move || {
            let client = Connection::new(socket);
            if let Err(error) = server.handle(service, &client) {
                let _ = client.send(&Reply::Error(error));
            }
            let _ = client.socket().shutdown(Shutdown::Both);
            drop(busy);
        })
    });
    let _ = idle.recv_timeout(CLEANUP_TIME);
    Ok(())
}

impl Server {
    fn handle(&self, service: Service, client: &Connection) -> Result<(), ApiError> {
        match Some(service).filter(|it| policy::services(&self.grant).contains(it)) {
            Some(Service::Api) => relay::serve(client, &self.grant, &self.area),
            Some(Service::Workspace) => self.area.serve(client),
            Some(Service::Store) => store::serve(client, &self.grant),
            Some(Service::Shelf) => store::serve_offer(client, &self.grant),
            Some(Service::Unknown) | None => Err(service.refusal()),
        }
    }
}
