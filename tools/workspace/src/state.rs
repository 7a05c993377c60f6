//! The account's state directory, in which a client keeps the versions that results have replaced.

use std::env;
use std::fs::{DirBuilder, File};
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

/// Waits until no other process examines or recovers the store in the directory `state`. Either
/// locks the entries of interrupted pulls, which a recovery would take for running ones.
/// `None` if there can be no lock, because a full disk must not prevent `files free`.
pub fn lock_kept_versions(state: &Path) -> Option<File> {
    let file = File::create(state.join(KEPT).join("lock")).ok()?;
    file.lock().is_ok().then_some(file)
}

/// Ensures that no recovery completes an interrupted pull of this job's results, which its user
/// is about to discard.
pub fn withdraw(state: &Path, job: u32) -> Result<(), Error> {
    if !state.join(KEPT).exists() {
        return Ok(());
    }
    let (store, _turn) = (kept_versions(state)?, lock_kept_versions(state));
    Ok(store.withdraw(job)?)
}

/// Completes a pull into `dir` that a crash has interrupted.
pub(crate) fn recover(state: &Path, dir: &Path) -> Result<Vec<Outcome>, Error> {
    if !state.join(KEPT).exists() {
        return Ok(Vec::new());
    }
    let (store, _turn) = (kept_versions(state)?, lock_kept_versions(state));
    let recovered = store.recover(Some(dir))?.into_iter();
    let outcomes = recovered.filter_map(|it| it.result.transpose());
    // Each recovery finds an update again whose previous versions do not fit in the store.
    let news = |outcome: Outcome| match outcome.leftover {
        None => outcome,
        leftover => Outcome { leftover, ..Outcome::default() },
    };
    Ok(outcomes.map(|it| it.map(news)).collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_recovery_waits_while_the_store_is_examined() {
        let top = tempfile::tempdir().expect("a directory");
        kept_versions(top.path()).expect("created");
        let turn = lock_kept_versions(top.path()).expect("locked");
        std::thread::scope(|scope| {
            let recovery = scope.spawn(|| recover(top.path(), top.path()).is_ok());
            std::thread::sleep(Duration::from_millis(50));
            let has_waited = !recovery.is_finished();
            drop(turn);
            assert!(has_waited && recovery.join().expect("no panic"));
        });
    }
}
