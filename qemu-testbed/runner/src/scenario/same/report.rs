//! Compares everything that the kernel reports about a process before and after it moves.
//!
//! Every field must be listed below. A field or a `prctl` option that a newer kernel adds fails the
//! scenario until somebody has decided whether a move must preserve it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure, Context, Result};

use crate::support::cluster::{Cluster, PROGRAMS};
use crate::support::counters::in_time;
use crate::support::resting::Resting;

/// What a move may do to a field.
#[derive(Clone, Copy)]
enum Rule {
    Same,
    /// It is a counter that goes on.
    Grows,
    Differs,
}

/// The rule for the fields of each kind of report. The getters of `prctl` and `arch_prctl` are of
/// the kind "option", and all that are not listed must stay the same.
const RULES: &[(Rule, &str, &str)] = &[
    (
        Rule::Same,
        "stat",
        "pid comm ppid pgrp session tty_nr tpgid flags cminflt cmajflt cutime cstime priority nice \
         num_threads itrealvalue starttime vsize rsslim startcode endcode startstack kstkesp \
         kstkeip signal blocked sigignore sigcatch nswap cnswap exit_signal rt_priority policy \
         guest_time cguest_time start_data end_data start_brk arg_start arg_end env_start env_end \
         exit_code",
    ),
    (
        Rule::Same,
        "status",
        "Name Umask Tgid Ngid Pid PPid TracerPid Uid Gid Groups NStgid NSpid NSpgid NSsid Kthread \
         VmSize VmLck VmPin VmData VmStk VmExe VmLib HugetlbPages CoreDumping THP_enabled \
         untag_mask Threads SigPnd ShdPnd SigBlk SigIgn SigCgt CapInh CapPrm CapEff CapBnd CapAmb \
         NoNewPrivs Seccomp Seccomp_filters Speculation_Store_Bypass SpeculationIndirectBranch \
         Cpus_allowed Cpus_allowed_list Mems_allowed Mems_allowed_list x86_Thread_features \
         x86_Thread_features_locked",
    ),
    (
        Rule::Same,
        "smaps",
        "end permissions offset path Size KernelPageSize MMUPageSize Shared_Hugetlb \
         Private_Hugetlb ProtectionKey VmFlags",
    ),
    (
        Rule::Same,
        "limits",
        "cpu_time file_size data_size stack_size core_file_size resident_set processes open_files \
         locked_memory address_space file_locks pending_signals msgqueue_size nice_priority \
         realtime_priority realtime_timeout",
    ),
    (Rule::Same, "fdinfo", "pos flags"),
    (Rule::Same, "rusage", "ixrss idrss isrss nswap msgsnd msgrcv nsignals"),
    (
        Rule::Same,
        "children",
        "utime stime maxrss ixrss idrss isrss minflt majflt nswap inblock oublock msgsnd msgrcv \
         nsignals nvcsw nivcsw",
    ),
    (Rule::Grows, "stat", "minflt majflt utime stime"),
    (Rule::Grows, "status", "VmPeak VmHWM voluntary_ctxt_switches nonvoluntary_ctxt_switches"),
    (Rule::Grows, "io", "rchar wchar syscr syscw read_bytes write_bytes cancelled_write_bytes"),
    (Rule::Grows, "rusage", "utime stime maxrss minflt majflt inblock oublock nvcsw nivcsw"),
    // What the thread is doing at this moment, and on which CPU.
    (Rule::Differs, "stat", "state wchan processor"),
    (Rule::Differs, "status", "State"),
    // Delay accounting is a setting of each node.
    (Rule::Differs, "stat", "delayacct_blkio_ticks"),
    // Which pages are resident, and in what form: file pages are read again on demand.
    (Rule::Differs, "stat", "rss"),
    (Rule::Differs, "status", "VmRSS RssAnon RssFile RssShmem VmPTE VmSwap"),
    (
        Rule::Differs,
        "smaps",
        "Rss Pss Pss_Dirty Shared_Clean Shared_Dirty Private_Clean Private_Dirty Referenced \
         Anonymous KSM LazyFree AnonHugePages ShmemPmdMapped FilePmdMapped Swap SwapPss Locked",
    ),
    // This depends on the file system, which is holonfs away from home.
    (Rule::Differs, "smaps", "THPeligible"),
    // Each node numbers its mounts, pipes and shared memory itself.
    (Rule::Differs, "smaps", "device inode"),
    (Rule::Differs, "fdinfo", "mnt_id ino"),
    // The descriptor table never shrinks, and the restore helper has used high numbers.
    (Rule::Differs, "status", "FDSize"),
    // This counts the pending signals of all processes of the user on the node.
    (Rule::Differs, "status", "SigQ"),
    // The kernel sizes the futex hash by the threads and CPUs, and modules cannot read its size.
    (Rule::Differs, "option", "PR_FUTEX_HASH"),
];

/// The fields of `/proc/PID/stat` in their order.
const STAT: &str = "pid comm state ppid pgrp session tty_nr tpgid flags minflt cminflt majflt \
    cmajflt utime stime cutime cstime priority nice num_threads itrealvalue starttime vsize rss \
    rsslim startcode endcode startstack kstkesp kstkeip signal blocked sigignore sigcatch wchan \
    nswap cnswap exit_signal processor rt_priority policy delayacct_blkio_ticks guest_time \
    cguest_time start_data end_data start_brk arg_start arg_end env_start env_end exit_code";

/// Definitions in the headers that look like options but are arguments.
const NO_OPTIONS: [&str; 5] = [
    "PR_CFI_BRANCH_LANDING_PADS",
    "ARCH_XCOMP_TILECFG",
    "ARCH_XCOMP_TILEDATA",
    "ARCH_SHSTK_SHSTK",
    "ARCH_SHSTK_WRSS",
];

/// Values by kind, field and instance (a thread, a descriptor, the start of a mapping).
type Report = BTreeMap<(String, String, String), String>;

pub(crate) fn all_fields(cluster: &mut Cluster) -> Result<()> {
    // In a balanced job, a rare `prctl` option could take the program home before it reports.
    let job = Resting::start_with(cluster, "--no-balance", &format!("exec {PROGRAMS}/report"))?;
    // The first report itself touches the stack and the buffer.
    ask(&job)?;
    let mut before = ask(&job)?;
    let mut wrong = unknown_options(cluster, &before)?;
    for node in ["2", "3", "1"] {
        job.travel(node)?;
        let now = ask(&job)?;
        wrong.extend(differences(&before, &now).map(|it| format!("on node{node}: {it}")));
        before = now;
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    job.finish().map(drop)
}

fn ask(job: &Resting<'_>) -> Result<Report> {
    let wait = in_time("until [ -e report ]; do sleep 0.2; done");
    let said = job.says(&format!(":>ask && {wait} && cat report && rm report"), "ready")?;
    parse(said.strip_suffix("ready").context("the program has said more than \"ready\"")?)
}

fn parse(text: &str) -> Result<Report> {
    let mut report = Report::new();
    for part in text.split("== ").skip(1) {
        let (title, body) = part.split_once('\n').context("a part without content")?;
        let (kind, instance) = title.split_once(' ').context("a part without an instance")?;
        let mut instance = instance.to_owned();
        for line in body.lines() {
            for (field, value) in fields(kind, line, &mut instance)? {
                // A restored mapping is new, so it is soft-dirty: all its pages count as changed.
                let value =
                    if field == "VmFlags" { value.replace(" sd", "") } else { value.into() };
                report.insert((kind.into(), field, instance.clone()), value.trim().into());
            }
        }
    }
    ensure!(report.len() > 1000, "the report has only {} values", report.len());
    Ok(report)
}

/// The fields of one line. The first line of a mapping changes the instance.
fn fields<'a>(kind: &str, line: &'a str, instance: &mut String) -> Result<Vec<(String, &'a str)>> {
    let named = |names: &str, values: Vec<&'a str>| {
        let names = names.split(' ').map(String::from);
        names.chain((1..).map(|n| format!("extra field {n}"))).zip(values).collect()
    };
    let first = line.split(' ').next().unwrap_or_default();
    Ok(match (kind, first.split_once('-'), line.split_once(':')) {
        ("stat", ..) => named(STAT, line.split(' ').collect()),
        ("smaps", Some((start, _)), _) => {
            start.clone_into(instance);
            let values = line[start.len() + 1..].splitn(6, ' ').collect();
            named("end permissions offset device inode path", values)
        }
        ("limits", ..) => {
            let Some((name, values)) = line.strip_prefix("Max ").and_then(|it| it.split_once("  "))
            else {
                return Ok(Vec::new());
            };
            vec![(name.replace(' ', "_"), values)]
        }
        (.., Some((name, value))) => vec![(name.into(), value)],
        _ => bail!("cannot parse this line of {kind}: {line}"),
    })
}

fn rule(kind: &str, field: &str) -> Option<Rule> {
    let mut all = RULES.iter().filter(|(_, of, _)| *of == kind);
    let listed = all.find(|(.., fields)| fields.split(' ').any(|one| one == field));
    listed.map(|(rule, ..)| *rule).or((kind == "option").then_some(Rule::Same))
}

fn differences<'a>(before: &'a Report, now: &'a Report) -> impl Iterator<Item = String> + 'a {
    let number = |value: &String| value.split(' ').next()?.parse::<u64>().ok();
    let keys: BTreeSet<_> = before.keys().chain(now.keys()).collect();
    keys.into_iter().filter_map(move |key @ (kind, field, instance)| {
        let (old, new) = (before.get(key), now.get(key));
        let is_right = match rule(kind, field) {
            None => return Some(format!("{kind} has the unknown field {field}")),
            Some(Rule::Same) => old == new,
            Some(Rule::Grows) => {
                old.and_then(number).zip(new.and_then(number)).is_some_and(|(old, new)| old <= new)
            }
            Some(Rule::Differs) => true,
        };
        (!is_right).then(|| format!("{field} in {kind} of {instance} was {old:?} and is {new:?}"))
    })
}

/// The options in the headers of the running kernel that the program does not know by that number.
fn unknown_options(cluster: &Cluster, report: &Report) -> Result<Vec<String>> {
    let defined = cluster.sh(
        1,
        "{ cd /lib/modules/$(uname -r)/source || cd /usr/src/linux-headers-$(uname -r); } && \
         grep -hE '^#define\\s+(PR|ARCH)_' \
         include/uapi/linux/prctl.h arch/x86/include/uapi/asm/prctl.h",
    )?;
    let known: BTreeSet<_> = report
        .iter()
        .filter(|((kind, ..), _)| kind == "option")
        .map(|((_, name, _), value)| (name.as_str(), value.split(' ').next().and_then(integer)))
        .collect();
    ensure!(defined.lines().count() > 80, "the kernel's headers define only:\n{defined}");
    let all = defined.lines().map(|line| line.split_whitespace().skip(1));
    let all = all.filter_map(|mut words| Some((words.next()?, integer(words.next()?))));
    let unknown = all.filter(|option| !NO_OPTIONS.contains(&option.0) && !known.contains(option));
    Ok(unknown.map(|(name, _)| format!("report.c does not know the option {name}")).collect())
}

fn integer(text: &str) -> Option<u64> {
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}
