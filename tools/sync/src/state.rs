//! The account's state directory, in which a client keeps the versions that results have replaced.

use std::env;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use holon_filetree::{Outcome, Real, Store};

use crate::error::{Context, Error};

const KEPT: &str = "kept";

/// `$XDG_STATE_HOME/holon`, or `~/.local/state/holon`. It need not exist.
pub fn state_directory() -> Result<PathBuf, Error> {
    let state = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    let home = || env::home_dir().filter(|it| it.is_absolute());
    let state = state.or_else(|| Some(home()?.join(".local/state")));
    Ok(state.ok_or(Error::NoHome)?.join("holon"))
}

/// Opens or creates the client's store in the directory `state`. Tests use another one than
/// [`Store::of_client`].
pub(crate) fn kept_versions(state: &Path) -> Result<Store<Real>, Error> {
    let path = state.join(KEPT);
    DirBuilder::new().recursive(true).mode(0o700).create(&path).context("create", &path)?;
    Ok(Store::open(Real::current(), &path.canonicalize().context("open", &path)?)?)
}

/// Completes a pull into `dir` that a crash has interrupted.
pub(crate) fn recover(state: &Path, dir: &Path) -> Result<Vec<Outcome>, Error> {
    if !state.join(KEPT).exists() {
        return Ok(Vec::new());
    }
    let recovered = kept_versions(state)?.recover(Some(dir))?.into_iter();
    let outcomes = recovered.filter_map(|it| it.result.transpose());
    // Each recovery finds an update again whose previous versions do not fit in the store.
    let news = |outcome: Outcome| match outcome.leftover {
        None => outcome,
        leftover => Outcome { leftover, ..Outcome::default() },
    };
    Ok(outcomes.map(|it| it.map(news)).collect::<Result<_, _>>()?)
}
