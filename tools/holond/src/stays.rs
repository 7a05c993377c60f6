//! Why a process stays where it is, as users read it. The module tells numbers; the names and the
//! sentences are those of the crate that both of them have them from.

use crate::procs::{self, Culprit};
use holon_api::rows::Reason;
use holon_api::{ApiError, Code, ProcessId};
use sched_migrate::eligible::{self, Reasons};
use sched_migrate::Failure;

/// The module's word about a process that did not move, or could not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Why {
    /// What came in between.
    pub(crate) failure: Failure,
    /// What of the process's own keeps it.
    pub(crate) reasons: Reasons,
    /// A file that is in the way, and the number of the reason that it is about.
    pub(crate) path: Option<(u32, String)>,
    /// Who it is about, if not the process itself.
    pub(crate) culprit: Option<Culprit>,
    /// The reasons are a descendant's, which may be gone by now.
    pub(crate) is_about_descendant: bool,
}

impl Why {
    /// Of the module's numbers; none if nothing is in the way.
    pub(crate) fn from_numbers(failure: u32, reasons: u64) -> Option<Self> {
        let number = u16::try_from(failure).unwrap_or(u16::MAX);
        (number != 0).then(|| Self {
            failure: Failure::from_number(number),
            reasons: Reasons::from_bits(reasons),
            path: None,
            culprit: None,
            is_about_descendant: false,
        })
    }

    /// The result of a finished migration; `None` if it succeeded.
    pub(crate) fn from_event(event: &holon_uapi::proc::EvMigrated) -> Option<Self> {
        Self::from_numbers(event.failure, event.reasons)
    }

    /// The same about the descendant or thread with this number here.
    pub(crate) fn about(self, number: i32) -> Self {
        let is_about_descendant = number != 0 && self.failure == Failure::Ineligible;
        Self { culprit: procs::culprit(number), is_about_descendant, ..self }
    }

    /// Whether all that keeps it is a descendant on another node.
    pub(crate) fn is_scattered(&self) -> bool {
        self.reasons == Reasons::from_iter([eligible::Reason::DescendantAway])
    }

    /// What keeps it, one by one.
    pub(crate) fn rows(&self) -> Vec<Reason> {
        let row = |reason: eligible::Reason| {
            let of_it = self.path.as_ref().filter(|(of, _)| *of == reason.index());
            let path = of_it.map(|(_, path)| format!(" It is {path}.")).unwrap_or_default();
            let who = self
                .culprit
                .as_ref()
                .map(|it| format!("Descendant {} ({}): ", it.id, it.name))
                .unwrap_or_default();
            let text = format!("{who}{}{path} {}", reason.why(), reason.help());
            Reason { name: label(reason), text }
        };
        self.reasons.iter().map(row).collect()
    }

    /// In one line.
    pub(crate) fn sentence(&self) -> String {
        let named = |text: &str, name: &str| format!("{text} ({name})");
        let texts: Vec<_> = self.rows().iter().map(|row| named(&row.text, &row.name)).collect();
        let straggler = self.culprit.as_ref().filter(|_| self.failure == Failure::NotStopped);
        let who = straggler.map(|Culprit { id, name, waits_in }| {
            format!(
                ": thread {id} ({name}) waits in {}",
                waits_in.as_deref().unwrap_or("the kernel")
            )
        });
        match texts.is_empty() {
            true => {
                named(&format!("{}{}", self.failure, who.unwrap_or_default()), self.failure.name())
            }
            false => texts.join("; "),
        }
    }

    /// The same as everybody may read it: which file it is about is for the process's owner to
    /// know.
    pub(crate) fn in_general(&self) -> String {
        Self { path: None, culprit: None, ..self.clone() }.sentence()
    }

    /// For who wanted `what` of the process.
    pub(crate) fn error(&self, what: &str, process: ProcessId) -> ApiError {
        let (code, fix) = consequence(self.failure);
        let fix = match self.failure {
            Failure::Ineligible => format!("see `clusterctl explain {process}`"),
            _ => fix.into(),
        };
        ApiError::new(code, what, self.sentence()).fix(fix)
    }
}

/// The exit code of a command that meets a failure, and what is to be said besides.
const fn consequence(failure: Failure) -> (Code, &'static str) {
    const UNHARMED: &str = "it goes on where it was";
    match failure {
        Failure::Killed => (Code::NotFound, ""),
        Failure::OriginDown => (Code::Failure, ""),
        Failure::Timeout | Failure::Fetching | Failure::NotStopped | Failure::ChangesTooFast => {
            (Code::TimedOut, UNHARMED)
        }
        Failure::Stale | Failure::Capture { .. } | Failure::NoMemory | Failure::Aborted => {
            (Code::Failure, UNHARMED)
        }
        Failure::SameNode | Failure::Ineligible => (Code::Refused, ""),
        Failure::BeingMoved | Failure::BeingLookedAt => {
            (Code::Refused, "try again when that has ended")
        }
        Failure::NotHere => (Code::Refused, "see where it is with `clusterctl ps`, and try again"),
        Failure::TooMany => (Code::Refused, "try again when some of them have arrived"),
        Failure::Version => (Code::Refused, "install the same packages on both nodes"),
        Failure::TargetDown
        | Failure::Full
        | Failure::Cordoned
        | Failure::Kernel
        | Failure::Busy
        | Failure::Helper { .. }
        | Failure::BadImage
        | Failure::Unknown
        | Failure::Processor
        | Failure::OriginUnreachable
        | Failure::Rights
        | Failure::Traced => (Code::Refused, UNHARMED),
    }
}

/// What users read: scripts know a reason by its code, which is for ever.
pub(crate) fn label(reason: eligible::Reason) -> String {
    format!("{} {}", reason.code(), reason.name())
}

/// Reasons as everybody may read them.
pub(crate) fn in_general(rows: &[Reason]) -> Vec<Reason> {
    let mut reasons = Reasons::NONE;
    let known =
        eligible::Reason::all().filter(|known| rows.iter().any(|row| row.name == label(*known)));
    known.for_each(|known| reasons.add(known));
    Why {
        failure: Failure::Ineligible,
        reasons,
        path: None,
        culprit: None,
        is_about_descendant: false,
    }
    .rows()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROCESS: ProcessId = ProcessId { job: 3, pid: 17 };

    fn kept_by(reasons: &[eligible::Reason]) -> Why {
        let mut set = Reasons::NONE;
        reasons.iter().for_each(|reason| set.add(*reason));
        let number = Failure::Ineligible.number().into();
        Why::from_numbers(number, set.bits()).expect("a failure")
    }

    fn names(rows: &[Reason]) -> Vec<&str> {
        rows.iter().map(|row| &*row.name).collect()
    }

    #[test]
    fn each_reason_has_its_stable_code_before_its_name() {
        let two = kept_by(&[eligible::Reason::Socket, eligible::Reason::Threads]);
        assert_eq!(names(&two.rows()), ["R05 threads", "R08 socket"]);
        let text = "Its first thread has ended, or its threads differ in rights, open files or \
                    directory. Move it when those threads have ended.";
        assert_eq!(two.rows()[0].text, text);
        let error = two.error("can't move 3.17", PROCESS);
        assert!(error.why.contains("(R05 threads); It has an open socket."), "{}", error.why);
        assert_eq!(error.fix, "see `clusterctl explain 3.17`");
    }

    #[test]
    fn a_path_is_for_the_owner_alone() {
        let path = eligible::Reason::Path;
        let mut why = kept_by(&[eligible::Reason::Threads, path]);
        why.path = Some((path.index(), "/home/x".into()));
        let rows = why.rows();
        assert!(!rows[0].text.contains("/home/x"), "it is not about the threads");
        assert!(rows[1].text.contains(" It is /home/x. "), "{}", rows[1].text);
        assert!(why.sentence().contains("/home/x") && !why.in_general().contains("/home/x"));
        let general = in_general(&rows);
        assert_eq!(names(&general), ["R05 threads", "R38 no-path"]);
        assert!(!general.iter().any(|row| row.text.contains("/home/x")), "{general:?}");
    }

    #[test]
    fn only_the_guilty_node_is_blamed() {
        let error = |failure: Failure| {
            let why = Why::from_numbers(failure.number().into(), 0).expect("a failure");
            why.error("can't move 3.17", PROCESS)
        };
        assert_eq!(Why::from_numbers(0, 0), None);
        for failure in [Failure::Timeout, Failure::Full, Failure::Kernel, Failure::TargetDown] {
            assert!(error(failure).why.starts_with("the target"), "{failure}");
        }
        for failure in [
            Failure::Fetching,
            Failure::NotStopped,
            Failure::OriginDown,
            Failure::Killed,
            Failure::BeingMoved,
            Failure::Capture { errno: 5 },
        ] {
            let why = error(failure).why;
            assert!(!why.contains("target") && why.contains(failure.name()), "{why}");
        }
    }

    #[test]
    fn exit_codes() {
        let code = |failure| consequence(failure).0;
        assert_eq!(code(Failure::NotStopped), Code::TimedOut);
        assert_eq!(code(Failure::Killed), Code::NotFound);
        assert_eq!(code(Failure::SameNode), Code::Refused);
        assert_eq!(code(Failure::Cordoned), Code::Refused);
        assert_eq!(code(Failure::NoMemory), Code::Failure);
    }
}
