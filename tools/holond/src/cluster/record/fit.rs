//! Judges how well a node's CPU suits the running or saved processes of a job. A command that is
//! started afresh detects its CPU, and runs on any.
//!
//! This only guides the choice of a node. The module on that node decides, because it also sees the
//! registers. A CPU that is not known yet is taken to be suitable.

use super::checkpoints::Stored;
use super::cpu::CpuNeeds;
use super::JobRecord;
use ckpt::cpu::Features;

/// The most features that a message names.
const NAMES_MAX: usize = 8;

/// What a job's processes ask of the CPU to which they go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// The features that they may have detected on any node.
    pub(crate) relies: Features,
    /// Those for which one of them has had to change nodes.
    pub(crate) used: Features,
    /// Those that cannot be hidden from their code.
    pub(crate) exposed: Features,
    /// Those that a new home could neither hide nor reveal, so that they would wait there.
    pub(crate) unhidden: Features,
    /// The features of the node that they leave. Only the lack of these counts against another
    /// node: a job that has run on incomparable CPUs relies on more than any one has.
    pub(crate) present: Features,
    /// Whether they would be killed if they stayed, and had better wait for a feature.
    pub(crate) may_wait: bool,
}

/// The features that a job would lose by going to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fit {
    pub(crate) lacks: Features,
    /// Those among them that it is known to use.
    used: Features,
    /// The node's further features, because of which it would wait there.
    unhidden: Features,
    may_wait: bool,
    /// Whether its processes may leave the node again, even if it loses nothing.
    is_unsettled: bool,
}

impl Demand {
    /// `present` is the CPU that the processes leave. They rely on that unless more is known.
    pub(crate) fn new(known: &CpuNeeds, relies: Option<u64>, present: Option<Features>) -> Self {
        let [used, exposed] = [known.uses, known.exposed].map(Features::from_bits);
        let relies = relies.map(Features::from_bits).or(present).unwrap_or_default() | used;
        Self { relies, used, exposed, present: present.unwrap_or(relies), ..Self::default() }
    }

    /// Those of a checkpoint of a job whose home has the features `home`.
    pub(crate) fn of_checkpoint(job: &JobRecord, stored: &Stored, home: Option<Features>) -> Self {
        let needs = Self::new(&job.cpu, stored.relies, home);
        // Any other job is restored as a portable one, to which its new home reveals features.
        let unhidden = job.disk_node().map(|_| needs.exposed & Features::SILENT);
        Self { unhidden: unhidden.unwrap_or_default(), ..needs }
    }

    pub(crate) fn fit(self, cpu: Option<Features>) -> Fit {
        let Some(cpu) = cpu else { return Fit::default() };
        let lacks = (self.relies & self.present) - cpu;
        let is_unsettled = !((self.used - cpu) | (self.exposed & cpu)).is_empty();
        let (used, unhidden) = (self.used & lacks, (self.unhidden & cpu) - self.relies);
        Fit { lacks, used, unhidden, may_wait: self.may_wait, is_unsettled }
    }

    /// Whether a CPU has a feature that they use, and that the node which they leave lacks.
    pub(crate) fn gains_on(self, cpu: Features) -> bool {
        !((self.used - self.present) & cpu).is_empty()
    }

    /// Why a lender with this CPU must not get them. No process moves by itself between a lender
    /// and the cluster, so they must neither miss a feature there, nor learn one that they would
    /// miss afterwards.
    pub(crate) fn objection_to_lender(self, cpu: Features) -> Option<String> {
        let lacks = self.fit(Some(cpu)).lacks | (self.used - cpu);
        if !lacks.is_empty() {
            return Some(format!("the lender lacks {}, which the job may use", listed(lacks)));
        }
        let learned = cpu - self.relies - self.relies.hidden_on(cpu) - self.present;
        (!learned.is_empty()).then(|| {
            format!("the job could start to use {} there, which its home lacks", listed(learned))
        })
    }
}

impl Fit {
    /// Sorts the best node first.
    pub(crate) fn rank(self) -> (bool, bool, u32, bool) {
        (self.is_impossible(), self.would_wait(), self.lacks.bits().count_ones(), self.is_unsettled)
    }

    pub(crate) fn covers(self) -> bool {
        self.lacks.is_empty() && self.unhidden.is_empty()
    }

    fn would_wait(self) -> bool {
        !(self.used | self.unhidden).is_empty()
    }

    /// Whether the node's module is certain to refuse the job.
    pub(crate) fn is_impossible(self) -> bool {
        !(self.lacks & Features::SILENT).is_empty()
    }

    /// Whether the job must not go there, because it would be refused or come to a halt.
    pub(crate) fn is_barred(self) -> bool {
        self.is_impossible() || (self.would_wait() && !self.may_wait)
    }

    /// Says why the node with this name does not suit the job.
    pub(crate) fn describe(self, node: &str) -> String {
        if !self.is_impossible() && !self.unhidden.is_empty() {
            let features = listed(self.unhidden);
            return format!("{node} cannot hide {features} from the job, which would wait there");
        }
        let (features, consequence) = if self.is_impossible() {
            (self.lacks & Features::SILENT, "without which the job could compute wrong results")
        } else if self.is_barred() {
            (self.used, "which the job uses")
        } else {
            (self.lacks, "which the job may use")
        };
        format!("{node} lacks {}, {consequence}", listed(features))
    }
}

/// Names some features, as in "the CPU features avx, avx2 and fma". Those that matter most come
/// first, because a long list is cut short.
pub(crate) fn listed(features: Features) -> String {
    let major = Features::SILENT | Features::REGISTERS;
    let major = major | Features::named("avx2").unwrap_or_default();
    let names: Vec<_> = (features & major).names().chain((features - major).names()).collect();
    let plural = if names.len() == 1 { "" } else { "s" };
    format!("the CPU feature{plural} {}", enumerated(&names, NAMES_MAX))
}

/// Joins at most `max` words, as in "a, b and c" or "a, b and 5 more".
pub(crate) fn enumerated(words: &[impl AsRef<str>], max: usize) -> String {
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    match &words[..] {
        all if all.len() > max => format!("{} and {} more", all[..max].join(", "), all.len() - max),
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        short => short.concat(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The features with these names.
    pub(crate) fn set(names: &str) -> Features {
        let named = |name| Features::named(name).expect("a feature");
        names.split_whitespace().map(named).fold(Features::NONE, |all, it| all | it)
    }

    pub(crate) fn needs(used: &str, relies: &str, present: &str) -> Demand {
        let known = CpuNeeds { uses: set(used).bits(), ..CpuNeeds::default() };
        Demand::new(&known, Some(set(relies).bits()), Some(set(present)))
    }

    #[test]
    fn a_node_is_judged_by_what_the_job_would_lose() {
        let job = needs("aes", "abm aes fma sse4a", "abm aes fma");
        let fits =
            ["abm aes fma", "abm aes", "abm fma", "aes fma"].map(|it| job.fit(Some(set(it))));
        assert!(fits.is_sorted_by(|a, b| a.rank() < b.rank()));
        assert_eq!(fits.map(Fit::is_barred), [false, false, true, true]);
        assert!(fits[0].covers() && job.fit(None).covers());
        assert_eq!(fits[1].describe("b"), "b lacks the CPU feature fma, which the job may use");
        assert_eq!(fits[2].describe("c"), "c lacks the CPU feature aes, which the job uses");
        assert!(fits[3].describe("d").starts_with("d lacks the CPU feature abm, without which"));
    }

    #[test]
    fn features_that_were_hidden_from_a_job_do_not_count() {
        assert!(needs("", "avx", "avx avx512f bmi1").fit(Some(set("avx"))).covers());
    }

    #[test]
    fn a_node_that_processes_would_leave_again_is_the_second_choice() {
        let job = Demand { exposed: set("avx512f"), ..needs("aes", "avx", "avx") };
        let [good, weak, wide] =
            ["avx aes", "avx", "avx aes avx512f"].map(|it| job.fit(Some(set(it))));
        assert!(good.rank() < weak.rank().min(wide.rank()) && weak.covers() && wide.covers());
    }

    #[test]
    fn a_job_does_not_go_where_its_code_would_wait() {
        let job = Demand { unhidden: Features::ABM, ..needs("", "aes fma", "aes fma") };
        let [weak, newer] = ["aes", "abm aes fma"].map(|it| job.fit(Some(set(it))));
        assert!(newer.is_barred() && !newer.covers() && weak.rank() < newer.rank());
        assert!(newer.describe("b").starts_with("b cannot hide the CPU feature abm from the job"));
        assert!(!Demand { may_wait: true, ..job }.fit(Some(set("abm aes fma"))).is_barred());
    }

    #[test]
    fn a_lender_must_keep_the_job_running_and_the_way_back_open() {
        let objection = |cpu| needs("", "avx aes", "avx aes").objection_to_lender(set(cpu));
        assert_eq!([objection("avx aes"), objection("avx aes avx512f sha_ni")], [None, None]);
        assert!(objection("avx").is_some_and(|it| it.contains("lacks the CPU feature aes")));
        assert!(objection("avx aes sha_ni").is_some_and(|it| it.contains("feature sha_ni there")));
    }

    #[test]
    fn long_lists_keep_what_matters() {
        assert_eq!(listed(set("fma avx aes")), "the CPU features avx, aes and fma");
        assert_eq!(
            listed(Features::ALL),
            "the CPU features abm, bmi1, avx, avx2, avx512f, amx_tile, apx, pni and 47 more"
        );
    }
}
