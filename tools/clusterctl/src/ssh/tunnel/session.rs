//! The client's end of the connection.

use super::mux::{self, Mux};
use super::protocol::{Greeting, Service, VERSION};
use super::proxy;
use super::ssh::Ssh;
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::{ApiError, Code};
use parking_lot::Mutex;
use std::io::{self, BufReader};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// A connection to `clusterctl serve`. It ends when it is dropped, and survives Ctrl-C.
pub(crate) struct Session {
    destination: String,
    greeting: Greeting,
    mux: Arc<Mux>,
    ssh: Mutex<Option<Ssh>>,
}

impl Session {
    pub(crate) fn open(destination: &str) -> Result<Self, ApiError> {
        let what = format!("cannot connect to {destination}");
        let failed = |error: io::Error| ApiError::new(Code::NotReady, &what, error);
        let (ssh, input, output) = Ssh::start(destination).map_err(|error| {
            ApiError::new(Code::NotReady, "cannot run ssh", error).fix("install OpenSSH's client")
        })?;
        let mut input = BufReader::new(input);
        let Some(greeting) = Greeting::read(&mut input).map_err(failed)? else {
            drop(output);
            return Err(ssh.failure(&what));
        };
        if !greeting.versions.contains(&VERSION) {
            let why = format!("it does not support version {VERSION} of the protocol");
            return Err(ApiError::new(Code::NotReady, &what, why)
                .fix("install the release of clusterctl that the cluster runs"));
        }
        let mux = Mux::new(output);
        let shared = mux.clone();
        let refuse =
            |_: &[u8], _: UnixStream| Err(io::Error::other("it has tried to open a stream"));
        mux::spawn(move || shared.run(input, refuse)).map_err(failed)?;
        Ok(Self { destination: destination.into(), greeting, mux, ssh: Mutex::new(Some(ssh)) })
    }

    pub(crate) fn destination(&self) -> &str {
        &self.destination
    }

    /// The UID of the account on the server.
    pub(crate) fn uid(&self) -> u32 {
        self.greeting.uid
    }

    /// Whether the server passes a caller's state on to its command.
    pub(crate) fn inherits(&self) -> bool {
        self.greeting.inherits
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.mux.loss().is_some()
    }

    /// Ends the connection, which wakes the threads that wait for its streams.
    pub(crate) fn close(&self) {
        self.mux.close("it was closed".into());
        *self.ssh.lock() = None;
    }

    /// Opens a stream to a service.
    pub(crate) fn stream(&self, service: Service) -> Result<Connection, ApiError> {
        if !self.greeting.services.contains(&service) {
            return Err(service.refusal());
        }
        let open = || self.mux.open(&serde_json::to_vec(&service)?);
        open().map(Connection::new).map_err(|error| lost(&self.destination, error))
    }

    /// Connects to the server's `holond`.
    pub(crate) fn api(&self) -> Result<Connection, ApiError> {
        let failed = |error: io::Error| lost(&self.destination, error);
        let (server, (ours, theirs)) =
            (self.stream(Service::Api)?, UnixStream::pair().map_err(failed)?);
        let (mux, destination) = (self.mux.clone(), self.destination.clone());
        let relay = move || {
            let command = Connection::new(ours);
            let error = proxy::relay(&command, &server).err().map(|error| {
                ApiError::new(Code::Failure, format!("the request to {destination} failed"), error)
            });
            if let Some(error) = mux.loss().map(|why| lost(&destination, why)).or(error) {
                let _ = command.send(&Reply::Error(error));
            }
            let _ = command.socket().shutdown(Shutdown::Both);
        };
        mux::spawn(relay).map(|()| Connection::new(theirs)).map_err(failed)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
    }
}

/// The code is not `NotReady`, after which commands wait for the daemon to come back.
fn lost(destination: &str, why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Failure, format!("lost the connection to {destination}"), why)
}
