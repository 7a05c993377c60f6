//! The client's side of a pull.

use std::fs;
use std::path::Path;

use holon_filetree::names::{as_path, MAX_PATH};
use holon_filetree::{Change, Options, Origin, Retention, Transaction};

use crate::content::{self, Transfer, Want};
use crate::entry::{self, Entry, Kind, Stamp};
use crate::error::{Context, Error, Result};
use crate::ignore::Ignore;
use crate::link::{Link, PULL_VERSION, VERSION};
use crate::meanwhile::{Meanwhile, Touches};
use crate::merge::{Arrivals, Merge, Relation};
use crate::report::{Activity, Reason, Report};
use crate::select::{Fate, Selector};
use crate::tree::Tree;
use crate::{origin, space, state};

/// Brings a job's changes into `dir`, which is the pushed directory or an empty one. Nothing in it
/// changes until all data has arrived and is durable. The peer calls `Workspace::send`.
///
/// `state` is the [`state_directory`](crate::state_directory). If the report says that the
/// workspace is held, the caller must close the stream instead of waiting for the peer.
pub fn pull(dir: &Path, state: &Path, mut link: Link<'_>) -> Result<Report, Error> {
    let dir = origin::resolve(dir)?;
    let (tree, mut report) = (Tree::open(&dir)?, Report::default());
    state::recover(state, &dir)?.into_iter().for_each(|outcome| report.add(outcome));
    let header = Header::get(&mut link, &dir, &mut report)?;
    let ignore = Ignore::load(&dir)?;
    // Both sides scan at the same time.
    let meanwhile = header.pushed.map(|pushed| Meanwhile::scan(&dir, &tree, &ignore, pushed));
    let changes = entry::get_listing(&mut link)?;
    let is_current = header.version == PULL_VERSION;
    let mut ended = 0;
    if is_current {
        ended = link.get()? as i64;
        let activities = [Activity::Ended, Activity::Running, Activity::Writing];
        report.activity = activities[link.get_at_most(activities.len() - 1)?];
    }
    let selector = Selector {
        dir: &dir,
        tree: &tree,
        ignore: &ignore,
        changes: &changes,
        server_keeps: is_current,
    };
    let selection = selector.select(&mut report)?;
    report.is_withheld = selection.needs_hold;
    let fates = selection.fates;
    let taken = (0..fates.len()).filter(|at| fates[*at] == Fate::Taken).collect();
    let stamps = vec![Stamp::NONE; fates.len()];
    let mut pull = Pull { dir: &dir, tree: &tree, changes, taken, stamps, report };
    if pull.taken.is_empty() {
        // No transaction is made, so this works where the user cannot write.
        content::put_wants(&mut link, &[])?;
    } else {
        let merge = Merge::new(&dir, &tree, header.relation, selection.restraint);
        pull.apply(&mut link, state, merge, meanwhile.transpose()?.map(|it| (it, ended)))?;
    }
    let Pull { mut stamps, mut report, .. } = pull;
    report.is_held = report.is_withheld || report.activity != Activity::Ended;
    for (stamp, fate) in stamps.iter_mut().zip(fates) {
        *stamp = match fate {
            Fate::Stays | Fate::Dropped if report.is_withheld => Stamp::PENDING,
            Fate::Stays if is_current => Stamp::WITHHELD,
            _ => *stamp,
        };
    }
    // The results are durable. Without the confirmation the server merely keeps its copy, which is
    // also the only way to make one of release 0.2.0 do so.
    if is_current || !report.is_held {
        let _ = confirm(&mut link, &stamps, is_current.then_some(report.is_held));
    }
    Ok(report)
}

/// What the server sends before it scans the workspace.
struct Header {
    version: u64,
    relation: Relation,
    /// The time of the push, if it is known and was from this directory.
    pushed: Option<i64>,
}

impl Header {
    fn get(link: &mut Link<'_>, dir: &Path, report: &mut Report) -> Result<Self> {
        let version = link.get()?;
        if !(VERSION..=PULL_VERSION).contains(&version) {
            return Err(Error::Version(version));
        }
        let is_origin = link.get()? == origin::key(dir);
        if !is_origin && fs::read_dir(dir).context("list", dir)?.next().is_some() {
            return Err(Error::OtherDirectory(dir.into()));
        }
        let has_rebooted = link.get()? != 0;
        if has_rebooted {
            report.note(b".", Reason::Rebooted);
        }
        let relation = match is_origin {
            true if has_rebooted => Relation::Rebooted,
            true => Relation::Origin,
            false => Relation::Empty,
        };
        let mut pushed = None;
        if version == PULL_VERSION {
            pushed = Some(link.get()? as i64).filter(|_| is_origin);
            report.workspace = Some((link.get()?, as_path(&link.get_bytes(MAX_PATH)?).into()));
        }
        Ok(Self { version, relation, pushed })
    }
}

struct Pull<'a> {
    dir: &'a Path,
    tree: &'a Tree,
    changes: Vec<Entry>,
    /// The positions of the changes that the client takes.
    taken: Vec<usize>,
    /// One for each change. It is a version only if the local entry now equals the job's.
    stamps: Vec<Stamp>,
    report: Report,
}

impl Pull<'_> {
    fn apply(
        &mut self,
        link: &mut Link<'_>,
        state: &Path,
        mut merge: Merge<'_>,
        meanwhile: Option<(Meanwhile<'_>, i64)>,
    ) -> Result<()> {
        let taken = self.taken.iter().map(|at| &self.changes[*at]);
        let added: Vec<&Entry> = taken.filter(|entry| entry.kind != Kind::Removed).collect();
        let room = space::room_for(self.dir, &added)?;
        let store = state::kept_versions(state)?;
        let job = self.report.workspace.as_ref().and_then(|(job, _)| u32::try_from(*job).ok());
        let origin = Origin { top: self.dir.into(), job, label: "results of --via".into() };
        let mut arrivals = Arrivals::new(Transaction::begin(&store, origin, Options::per_entry())?);
        let planned = self.receive(link, room, &mut arrivals).and_then(|()| {
            let results: Vec<usize> = arrivals.files.keys().copied().collect();
            let touches = meanwhile.map_or_else(Touches::default, |(meanwhile, ended)| {
                meanwhile.order(&mut self.changes, &results, ended, &mut self.report)
            });
            self.plan(&mut merge, &mut arrivals).map(|()| merge.changes(touches))
        });
        let (planned, touched): (Vec<Change>, _) = match planned {
            Ok(planned) => planned,
            Err(error) => {
                // The next recovery removes what this cannot.
                let _ = arrivals.transaction.abort();
                return Err(error);
            }
        };
        let mut outcome = arrivals.transaction.commit(planned)?;
        // A source that was edited once more is newer than the results anyway.
        outcome.problems.retain(|(path, _)| !touched.contains(path));
        merge.conclude(outcome, &self.changes, &mut self.stamps, &mut self.report);
        let _turn = state::lock_kept_versions(state);
        // The next pull tries again.
        let _ = store.expire(&Retention::DEFAULT);
        Ok(())
    }

    fn receive(&mut self, link: &mut Link<'_>, room: u64, arrivals: &mut Arrivals) -> Result<()> {
        let files = self.taken.iter().filter(|at| self.changes[**at].kind == Kind::File);
        let wants: Vec<Want> = files.map(|at| want(self.tree, *at, &self.changes[*at])).collect();
        let transfer = Transfer::new(link, self.tree, &self.changes, &mut self.report);
        transfer.receive(&wants, room, arrivals)
    }

    fn plan(&mut self, merge: &mut Merge<'_>, arrivals: &mut Arrivals) -> Result<()> {
        let is_missing = |at: usize, arrivals: &Arrivals| {
            self.changes[at].kind == Kind::File && !arrivals.files.contains_key(&at)
        };
        if self.taken.iter().any(|at| is_missing(*at, arrivals)) {
            self.report.is_withheld = true;
            merge.spare_removed();
        }
        for at in self.taken.iter().copied() {
            self.stamps[at] = match is_missing(at, arrivals) {
                true => Stamp::PENDING,
                false => merge.add(at, &self.changes[at], arrivals, &mut self.report)?,
            };
        }
        Ok(())
    }
}

fn want(tree: &Tree, position: usize, change: &Entry) -> Want {
    // Hashes reveal content, so the server gets them only for the version that it was sent.
    let basis = tree.read(&change.path).ok().filter(|(_, meta)| Stamp::of(meta) == change.stamp);
    Want::new(position, change, basis.map(|(file, _)| file))
}

/// Tells the server the new stamps, so that the next push need not send the results.
fn confirm(link: &mut Link<'_>, stamps: &[Stamp], is_held: Option<bool>) -> Result<()> {
    stamps.iter().try_for_each(|stamp| link.put(stamp.0))?;
    is_held.into_iter().try_for_each(|is_held| link.put(is_held.into()))?;
    link.get().map(drop)
}
