//! The part of `clusterctl serve` that gives an ssh key access to its space.

use super::failure::{Failure, Result};
use super::lender::{splice, Lenders};
use super::paths;
use super::space::Space;
use super::wire::{self, Request};
use crate::args::key::Grant;
use holon_api::frame::Connection;
use holon_api::ApiError;

/// Serves one operation. Its failure is reported on the stream.
pub(crate) fn serve(connection: &Connection, grant: &Grant) -> Result<(), ApiError> {
    wire::report(connection, execute(connection, grant));
    Ok(())
}

fn execute(connection: &Connection, grant: &Grant) -> Result<()> {
    match wire::receive::<Request>(connection)? {
        // Lenders offer their space to the account, not to those who store something with it.
        Request::Lenders | Request::Lender { .. } if !grant.may_borrow() => Err(Failure::Denied),
        Request::Lenders => wire::send(connection, Lenders::of_user()?.list()?, &[]),
        Request::Lender { name } => {
            let lender = Lenders::of_user()?.connect(&name)?;
            wire::send(connection, (), &[])?;
            splice(connection.socket(), lender.socket())
        }
        _ if !grant.may_store() => Err(Failure::Denied),
        request => {
            let name = paths::checked(grant.name.as_deref().unwrap_or(paths::UNNAMED))?;
            let quota = grant.store.unwrap_or(u64::MAX);
            Space::open(paths::data(paths::SPACES)?.join(name), quota)?.execute(connection, request)
        }
    }
}
