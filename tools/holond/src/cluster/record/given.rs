//! What a job's record says about the files that it was given beside its carried directories.

use super::carried::Carried;
use super::JobRecord;
use crate::init::software::Need;
use holon_api::arg::{shortened_to, Arg};
use holon_api::rows::unavailable;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The record is replicated, so it names only the first paths, and only the start of a long one.
const UNAVAILABLE_MAX: usize = 16;
const PATH_LEN_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Given {
    /// What a portable job sees read-only when its command starts, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) places: Vec<(Arg, Need)>,
    /// The slot of the node that has their originals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<u32>,
    /// The directories that it carries only because an argument or a link leads there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) data: Vec<Arg>,
    /// The symbolic links on the ways to its files.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ways: Vec<Arg>,
    /// The paths of its first home that it lacks, although it was given them or has looked for
    /// them. Only its user and root may see these.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unavailable: Vec<String>,
    /// The node on which it has continued with other versions of its software.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upgraded_on: Option<String>,
}

impl Given {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds a path to [`Self::unavailable`], and returns it unless it is known or left out.
    pub(crate) fn note_unavailable(&mut self, path: &Path) -> Option<String> {
        let text = path.to_string_lossy().replace(char::is_control, "?");
        let text = shortened_to(text, PATH_LEN_MAX);
        let is_new = self.unavailable.len() < UNAVAILABLE_MAX && !self.unavailable.contains(&text);
        self.unavailable.extend(is_new.then(|| text.clone()));
        is_new.then_some(text)
    }
}

impl JobRecord {
    /// Whether all of a carried directory is the job's, although it may leave out its places.
    pub(crate) fn has_all_of(&self, carried: &Carried) -> bool {
        let is_inside =
            |path: &Arg| Path::new(OsStr::from_bytes(path.as_bytes())).starts_with(carried.path());
        !carried.is_partial || self.given.places.iter().any(|it| is_inside(&it.0))
    }

    /// Tells its user in which ways its files have differed from those of the plain command.
    pub(crate) fn given_notes(&self) -> impl Iterator<Item = String> {
        let upgraded = self.given.upgraded_on.as_ref().map(|node| {
            format!("it has continued with the software of {node}, which may differ from its own")
        });
        unavailable(&self.given.unavailable).into_iter().chain(upgraded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobState;

    #[test]
    fn the_outcome_names_each_missing_path_once_and_keeps_its_status() {
        let mut job = record(3, 0).in_state(JobState::Ended).forged(|it| it.status = Some(0));
        let noted = [(); 2].map(|()| job.given.note_unavailable(Path::new("/srv/data")));
        assert_eq!(noted, [Some("/srv/data".into()), None]);
        let (status, note) = job.outcome();
        assert!(
            status == 0
                && note.is_some_and(|it| it.contains("/srv/data") && it.contains("--carry"))
        );
        (0..99).for_each(|it| drop(job.given.note_unavailable(Path::new(&format!("/{it}")))));
        assert_eq!(job.given.unavailable.len(), UNAVAILABLE_MAX);
    }
}
