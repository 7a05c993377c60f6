//! Everyday parallel work with the packaged configuration, and with no option or variable of Holon.
//! Each time includes the start and the end of a job.

use anyhow::{Context, Result};

use crate::bench::guests::{self, SCRIPTS, SUM};
use crate::bench::report::{Bar, Report};
use crate::bench::turns::{Side, Turns};
use crate::process::quote;
use crate::support::cluster::{as_user, Cluster};
use crate::support::programs::{with_programs, Package};
use crate::support::{packages, scripts};

/// The tasks under `xargs`, and the seconds that each computes. Under emulation, their runtimes
/// take seconds just to start.
const XARGS_TASKS: usize = 2;
const HALF: usize = XARGS_TASKS / 2;
const XARGS_SECONDS: f64 = 20.0;
const BATCH_TO_HALVES: Bar = Bar::AtMost(1.07);
const JAVA: &str = "/usr/lib/jvm/default-java/bin/java";
/// The guest image has the sources of zlib.
const CONFIGURE: &str = "/usr/src/zlib-*/configure && cksum Makefile zconf.h";
const MAKE: &str = "make -s -j$jobs VPATH=$(echo /usr/src/zlib-*/) CFLAGS=-O1 \
                    inftrees.o inffast.o adler32.o zutil.o compress.o uncompr.o && cksum *.o";

fn prepare(cluster: &Cluster, packages: &str) -> Result<()> {
    (1..=cluster.len()).try_for_each(|node| packages::unpack_on(cluster, node, packages))
}

/// Times a shell line in a plain job and on another side, each time in an empty directory.
fn compare(
    cluster: &Cluster,
    report: &mut Report,
    name: &str,
    (other, target): (Side, f64),
    line: impl Fn(Side) -> String,
) {
    let turns = Turns::take(cluster, name, &[other, Side::Job], |side, _| {
        guests::run(cluster, "rm -rf load && mkdir load")?;
        guests::timed(cluster, &format!("cd load && {} sh -c {}", side.job(), quote(&line(side))))
    });
    turns.compare(report, other, Bar::AtMost(target));
}

/// How many steps a program does in so many seconds. It measures that itself, to exclude its start.
fn steps(cluster: &Cluster, program: &str, seconds: f64) -> Result<usize> {
    let said = guests::run(cluster, &format!("{program} rate"))?;
    let rate: f64 = said.trim().parse().with_context(|| format!("{program} printed {said:?}"))?;
    Ok((rate * seconds) as usize)
}

fn python() -> String {
    format!("python3 {SCRIPTS}/tasks.py")
}

/// `Pool().map` over a number of tasks, each of so many seconds.
pub(in crate::bench) fn pool(
    cluster: &mut Cluster,
    report: &mut Report,
    (tasks, seconds): (usize, f64),
    target: f64,
) -> Result<()> {
    prepare(cluster, "")?;
    let steps = steps(cluster, &python(), seconds)?;
    let name = format!("Pool().map, {tasks} tasks of {seconds} s");
    let line = |first: usize, count| format!("{} pool {count} {}", python(), steps + first);
    let (half, sides) = (tasks / 2, [Side::Alone, Side::Job, Side::Halves]);
    let turns = Turns::take(cluster, &name, &sides, |side, _| match side {
        Side::Halves => guests::timed_on_both(cluster, [line(0, half), line(half, tasks - half)]),
        _ => guests::timed(cluster, &format!("{} {}", side.job(), line(0, tasks))),
    });
    turns.compare(report, Side::Alone, Bar::AtMost(target));
    turns.compare(report, Side::Halves, Bar::Shown);
    Ok(())
}

/// Four equal tasks that all start at once. By hand, each node gets two of them.
pub(in crate::bench) fn batch(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let steps = (10.0 * guests::sum_rate(cluster)?) as usize;
    let line =
        |first, last| format!("seq {} {} | xargs -P4 -n1 {SUM}", steps + first, steps + last);
    let turns =
        Turns::take(cluster, "4 tasks of 10 s", &[Side::Halves, Side::Job], |side, _| match side {
            Side::Halves => guests::timed_on_both(cluster, [line(0, 1), line(2, 3)]),
            _ => guests::timed(cluster, &format!("{} sh -c {}", side.job(), quote(&line(0, 3)))),
        });
    turns.compare_with_work(report, Side::Halves, BATCH_TO_HALVES, [BATCH_TO_HALVES, Bar::Shown]);
    Ok(())
}

/// Both sides print their number of jobs, which must therefore be equal. The bar allows for noise.
pub(in crate::bench) fn make(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    prepare(cluster, "")?;
    compare(cluster, report, "make -j$(nproc)", (Side::Explicit, 1.1), |side| {
        let jobs = if side == Side::Explicit { "2" } else { "$(nproc)" };
        format!("jobs={jobs} && echo $jobs && {MAKE}")
    });
    Ok(())
}

fn xargs(cluster: &Cluster, report: &mut Report, language: &str, task: &str, steps: usize) {
    let name = format!("xargs, {XARGS_TASKS} {language} tasks of {XARGS_SECONDS} s");
    let last = steps + XARGS_TASKS - 1;
    let line = |first, last| format!("seq {first} {last} | xargs -P$(nproc) -n1 {task}");
    let halves = [line(steps, steps + HALF - 1), line(steps + HALF, last)];
    let turns =
        Turns::take(
            cluster,
            &name,
            &[Side::Alone, Side::Job, Side::Halves],
            |side, _| match side {
                Side::Halves => guests::timed_on_both(cluster, halves.clone()),
                _ => guests::timed(
                    cluster,
                    &format!("{} sh -c {}", side.job(), quote(&line(steps, last))),
                ),
            },
        );
    turns.compare(report, Side::Alone, Bar::AtMost(0.7));
    turns.compare(report, Side::Halves, Bar::Shown);
}

/// Node.js has threads, epoll instances, eventfds and io_uring instances.
pub(in crate::bench) fn node(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    prepare(cluster, "nodejs")?;
    let task = format!("node {SCRIPTS}/task.js");
    xargs(cluster, report, "Node.js", &task, steps(cluster, &task, XARGS_SECONDS)?);
    Ok(())
}

/// The JVM has threads, and keeps its counters in a file that it has locked and mapped.
pub(in crate::bench) fn java(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    prepare(cluster, "default-jre-headless")?;
    let javac = format!("{JAVA} -XX:TieredStopAtLevel=1 -m jdk.compiler/com.sun.tools.javac.Main");
    let compile = as_user(&format!("{javac} -proc:none -d classes {SCRIPTS}/Task.java"));
    guests::on_all(cluster, |_| compile.clone())?;
    // A JVM that starts beside another may find its file of counters locked, and warns of that.
    let task = format!("{JAVA} -Xlog:disable -Xlog:all=warning:stderr -cp ~/classes Task");
    xargs(cluster, report, "Java", &task, steps(cluster, &task, XARGS_SECONDS)?);
    Ok(())
}

/// Python with an event loop, and a socket to syslog.
pub(in crate::bench) fn asyncio(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    prepare(cluster, "")?;
    let steps = steps(cluster, &python(), XARGS_SECONDS)?;
    xargs(cluster, report, "asyncio", &format!("{} logger", python()), steps);
    Ok(())
}

/// Short commands, one after another.
pub(in crate::bench) fn configure(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    prepare(cluster, "")?;
    // Otherwise the first side would read the compiler from the disk.
    guests::run(cluster, &format!("mkdir -p load && cd load && {CONFIGURE}"))?;
    compare(cluster, report, "configure", (Side::Unbalanced, 1.1), |_| CONFIGURE.into());
    Ok(())
}

/// Two processes that overload node1, and would both be slower on node2.
pub(in crate::bench) fn redis(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    prepare(cluster, "")?;
    let line = |requests: u32| format!("sh {SCRIPTS}/redis.sh {requests}");
    guests::run(cluster, &line(1))?;
    compare(cluster, report, "redis with its client", (Side::Unbalanced, 1.1), |_| line(25_000));
    Ok(())
}

/// PyTorch with three workers. They pass a descriptor for each batch, and so need their home.
pub(in crate::bench) fn torch(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    with_programs(cluster, &[Package::Torch], |cluster| {
        let train = scripts::installed(cluster, "runtime/train.py 3 30")?;
        let train = train.replace("python3 -S", &Package::Torch.bin("python"));
        // Otherwise the first side would read the libraries from the disk.
        guests::run(cluster, &format!("seq 1 | {train}"))?;
        let (name, line) = ("PyTorch, 3 epochs of 30 batches", format!("seq 90 | {train}"));
        compare(cluster, report, name, (Side::Alone, 1.05), |_| line.clone());
        Ok(())
    })
}

/// `pytest -n auto` with tests that use many files, beside as many workers that stay at home.
pub(in crate::bench) fn pytest(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    packages::unpack(cluster, "python3-pytest python3-pytest-xdist")?;
    let line = |side| {
        let workers = if side == Side::Job { "auto" } else { "2" };
        let pytest = format!("python3 -m pytest -p no:cacheprovider -n {workers}");
        format!("{pytest} {SCRIPTS}/test_files.py >log && grep -Eo '[0-9]+ (workers|passed)' log")
    };
    compare(cluster, report, "pytest -n auto", (Side::Alone, 1.05), line);
    Ok(())
}
