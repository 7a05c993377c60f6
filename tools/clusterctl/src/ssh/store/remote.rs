//! Opens streams to the space at a [`Place`].

use super::failure::Result;
use super::lender::Lenders;
use super::wire::{self, LenderRow, Request};
use crate::args::store::Place;
use crate::client;
use crate::ssh::tunnel::{Service, Session};
use holon_api::frame::Connection;
use serde::de::DeserializeOwned;

pub(super) enum Remote {
    Host(Box<Session>),
    Lender(String),
}

impl Remote {
    pub(super) fn open(place: &Place) -> Result<Self> {
        Ok(match place {
            Place::Host(destination) => Self::Host(Box::new(Session::open(destination)?)),
            Place::Lender(name) => Self::Lender(name.clone()),
        })
    }

    /// A stream for one operation.
    pub(super) fn stream(&self) -> Result<Connection> {
        match (self, client::session()) {
            (Self::Host(session), _) => Ok(session.stream(Service::Store)?),
            (Self::Lender(name), None) => Lenders::of_user()?.connect(name),
            (Self::Lender(name), Some(via)) => {
                let stream = via.stream(Service::Store)?;
                wire::ask::<()>(&stream, Request::Lender { name: name.clone() })?;
                Ok(stream)
            }
        }
    }

    pub(super) fn ask<T: DeserializeOwned>(&self, request: Request) -> Result<T> {
        wire::ask(&self.stream()?, request)
    }
}

/// The lenders of the user's account, or of the one that `--via` names.
pub(super) fn lenders() -> Result<Vec<LenderRow>> {
    match client::session() {
        Some(via) => wire::ask(&via.stream(Service::Store)?, Request::Lenders),
        None => Lenders::of_user()?.list(),
    }
}
