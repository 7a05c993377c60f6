//! The subcommands of `store`.

use super::failure::{Failure, Result};
use super::key::Key;
use super::remote::Remote;
use super::seal::Seal;
use super::unnamed::Unnamed;
use super::wire::{self, Listing, Request};
use super::{listing, paths, transfer};
use crate::args::store::{Place, StoreAccess, StoreCommand};
use crate::args::{Args, RestoreOptions};
use crate::{checkpoint, job, output, table};
use holon_api::id::JobRef;
use holon_api::{ApiError, Code};
use holon_filetree::discard::{self, Receipt};
use nix::sys::signal::{SigSet, Signal};
use serde_json::json;
use std::fs::File;
use std::io::Seek;
use std::os::unix::fs::fchown;
use std::path::Path;

/// Holds checkpoints on their way to or from a space. `/tmp` may be in memory.
const SPOOL: &str = "spool";

/// Executes `store`.
pub(crate) fn run(args: &Args, command: &StoreCommand) -> Result<(), ApiError> {
    let (outcome, what) = match command {
        StoreCommand::Save { job, access, copy, stop, reset_connections } => {
            let what = format!("store the job at {}", access.place);
            (save(args, job, access, copy.as_deref(), *stop, *reset_connections), what)
        }
        StoreCommand::Put { file, access, copy } => {
            let what = format!("store {} at {}", file.display(), access.place);
            (put(args, file, access, copy.as_deref()), what)
        }
        StoreCommand::List { place: None } => (listing::lenders(args), "list the lenders".into()),
        StoreCommand::List { place: Some(place) } => {
            (listing::copies(args, place), format!("list the copies at {place}"))
        }
        StoreCommand::Restore { copy, access, options } => {
            (restore(args, copy, access, options), format!("restore {copy} from {}", access.place))
        }
        StoreCommand::Get { copy, access, file } => {
            (get(args, copy, access, file), format!("fetch {copy} from {}", access.place))
        }
        StoreCommand::Remove { copy, place } => {
            (remove(args, copy, place), format!("remove {copy} from {place}"))
        }
    };
    outcome.map_err(|failure| failure.explain(format!("cannot {what}")))
}

fn save(
    args: &Args,
    job: &JobRef,
    to: &StoreAccess,
    name: Option<&str>,
    stop: bool,
    reset_connections: bool,
) -> Result<()> {
    if args.via.is_some() && nix::unistd::geteuid().is_root() {
        let why = "the other cluster could choose the user as whom root would restore it";
        let error = ApiError::new(Code::Refused, "cannot store the job as root", why);
        return Err(error.fix("run this as an ordinary user").into());
    }
    let number = job::number(args, job)?;
    let name = name.map_or_else(|| default_name(job, number), String::from);
    // As much as possible is checked while the job is still running.
    let remote = Remote::open(&to.place)?;
    if remote.ask::<Listing>(Request::List)?.copies.iter().any(|it| it.name == name) {
        return Err(Failure::Exists);
    }
    let key = Key::load_or_create(to.key.as_deref())?;
    let unique = jiff::Timestamp::now().as_microsecond();
    let path = paths::data(SPOOL)?.join(format!("{name}.{unique}"));
    checkpoint::write_file(args, number, &path, stop, reset_connections)?;
    let file = File::open(&path).map_err(Failure::at(&path))?;
    let shown = path.display();
    match stop {
        true => output::note(&format!("job {number} is stopped; sending its checkpoint {shown}")),
        // The job goes on.
        false => discard::remove_own(&path).map_err(Failure::at(&path))?,
    }
    // The export has blocked these, but the upload can be interrupted at any point.
    let _ = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]).thread_unblock();
    let seal = Seal { identity: &key.identity, name: &name };
    match remote.stream().and_then(|space| transfer::upload(&space, seal, &file)) {
        Ok(uploaded) => {
            let _ = discard::delete(&path, &Receipt::confirmed(&uploaded));
            stored(args, &name, &to.place, uploaded.bytes)
        }
        Err(failure) if stop => {
            let what = format!("cannot store job {number} at {}", to.place);
            let fix = format!("pass {shown} to `clusterctl store put` or `clusterctl restore`");
            Err(failure.explain(what).fix(fix).into())
        }
        Err(failure) => Err(failure),
    }
}

/// A name that is never used twice, so that a space cannot return an older copy for it.
fn default_name(job: &JobRef, number: u32) -> String {
    let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
    let named = match job {
        JobRef::Name(name) => paths::checked(&format!("{name}-{time}")).ok(),
        JobRef::Number(_) => None,
    };
    named.unwrap_or_else(|| format!("job{number}-{time}"))
}

fn put(args: &Args, path: &Path, to: &StoreAccess, name: Option<&str>) -> Result<()> {
    let file = checkpoint::open(path)?;
    if !checkpoint::is_checkpoint(path) {
        return Err(Failure::Io("it is not a file from `clusterctl checkpoint --to`".into()));
    }
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let name = paths::checked(name.unwrap_or(&stem))?;
    let remote = Remote::open(&to.place)?;
    let key = Key::load_or_create(to.key.as_deref())?;
    let seal = Seal { identity: &key.identity, name: &name };
    let bytes = transfer::upload(&remote.stream()?, seal, &file)?.bytes;
    stored(args, &name, &to.place, bytes)
}

fn stored(args: &Args, name: &str, place: &Place, bytes: u64) -> Result<()> {
    let value = json!({ "name": name, "place": place.to_string(), "bytes": bytes });
    let text = format!("stored {name} at {place}: {}\n", table::size(bytes));
    Ok(output::outcome(args, &value, |_| text)?)
}

/// Returns the time at which the copy was stored.
fn fetch(name: &str, from: &StoreAccess, file: &File) -> Result<String> {
    let key = Key::load(from.key.as_deref())?;
    let remote = Remote::open(&from.place)?;
    let seal = Seal { identity: &key.identity, name };
    let label = transfer::download(&remote.stream()?, seal, file)?;
    // Root restores a file as its owner, and a user's job must not come back as root's.
    if nix::unistd::geteuid().is_root() {
        fchown(file, Some(key.vouches_for(label.uid)), None)?;
    }
    Ok(wire::time(label.time))
}

fn restore(args: &Args, name: &str, from: &StoreAccess, options: &RestoreOptions) -> Result<()> {
    let spool = paths::data(SPOOL)?;
    let mut file = tempfile::tempfile_in(&spool).map_err(Failure::at(&spool))?;
    let time = fetch(name, from, &file)?;
    output::note(&format!("verified {name}, stored at {time}"));
    file.rewind()?;
    Ok(checkpoint::restore_file(args, &file, format!("cannot restore {name}"), options.clone())?)
}

fn get(args: &Args, name: &str, from: &StoreAccess, path: &Path) -> Result<()> {
    let new = Unnamed::create(path).map_err(Failure::at(path))?;
    let time = fetch(name, from, &new.file)?;
    new.publish().map_err(Failure::at(path))?;
    let text = format!("wrote {name}, stored at {time}, to {}\n", path.display());
    Ok(output::outcome(args, &json!({ "name": name, "stored": time }), |_| text)?)
}

fn remove(args: &Args, name: &str, place: &Place) -> Result<()> {
    Remote::open(place)?.ask::<()>(Request::Remove { name: name.into() })?;
    let note = format!("removed {name} from {place}");
    Ok(output::outcome(args, &json!({ "done": true, "note": note }), |_| format!("{note}\n"))?)
}
