//! Gets files that the cluster puts into an empty workspace.

use super::transfer;
use crate::ssh::tunnel::protocol::Origin;
use crate::ssh::tunnel::Session;
use holon_api::{ApiError, Code};
use std::fs;
use std::path::Path;

/// Selects a workspace for `dir`, which must be new or empty, calls `fill`, and pulls what is in
/// the workspace then. Returns whether all of it has arrived.
pub(crate) fn receive(
    session: &Session,
    dir: &Path,
    fill: impl FnOnce() -> Result<(), ApiError>,
) -> Result<bool, ApiError> {
    let what = format!("cannot put files into {}", dir.display());
    let failed = |error| ApiError::new(Code::Failure, &what, error);
    let dir = fs::create_dir_all(dir).and_then(|()| dir.canonicalize()).map_err(failed)?;
    if fs::read_dir(&dir).map_err(failed)?.next().is_some() {
        let error = ApiError::new(Code::Refused, &what, "it is not empty");
        return Err(error.fix("name a new directory"));
    }
    transfer::push(session, &dir, Origin::default())?;
    fill()?;
    Ok(transfer::pull(session, &dir)?.is_complete())
}
