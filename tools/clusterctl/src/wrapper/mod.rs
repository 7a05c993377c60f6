//! The wrappers in `/usr/lib/holon/cpus`, which are links to this program. Each executes the tool
//! of its name, and passes it the [cluster's CPU count](holon_api::cpu_count) unless the user has
//! chosen a count.

mod cargo;
mod cmake;
mod ninja;

use crate::{output, run, sys};
use holon_api::arg::Arg;
use holon_api::cpu_count::{is_program, is_wrapper_directory, Environment};
use nix::errno::Errno;
use nix::sched::{sched_getaffinity, CpuSet};
use nix::unistd::{execvpe, sysconf, Pid, SysconfVar};
use std::convert::Infallible;
use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const EXIT_NOT_EXECUTABLE: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;
/// Where the tool is looked for if there is no `PATH`.
const STANDARD_PATH: [&str; 2] = ["/usr/local/bin", "/usr/bin"];

/// Changes the environment or the arguments of a tool.
type Adjust = fn(&mut Environment<'_>, &mut Vec<Arg>);

const TOOLS: [(&str, Adjust); 5] = [
    ("cargo", |env, _| cargo::adjust(env)),
    ("cmake", |env, argv| {
        // CMake would record the wrapper as the build tool, and the build directory outlives jobs.
        env.remove_from_path(|it| is_wrapper_directory(it) && it.ends_with("ninja"));
        cmake::adjust(env, argv);
    }),
    ("ninja", |env, argv| ninja::adjust(env, argv)),
    // The real one reports this variable, and still applies `--ignore` and `OMP_THREAD_LIMIT`.
    ("nproc", |env, _| env.derive("OMP_NUM_THREADS")),
    // A tool that finds a count in a variable does not look at its CPU mask.
    ("taskset", |env, _| env.clear_count()),
];

/// Executes a tool, if the program was called by its name.
pub(crate) fn intercept() -> Option<ExitCode> {
    let called_as = PathBuf::from(std::env::args_os().next()?);
    let (name, adjust) = TOOLS.into_iter().find(|(name, _)| called_as.ends_with(name))?;
    let Err(errno) = exec(name, adjust);
    output::note(&format!("holon: cannot run {name} from PATH: {}", errno.desc()));
    Some(ExitCode::from(if errno == Errno::ENOENT { EXIT_NOT_FOUND } else { EXIT_NOT_EXECUTABLE }))
}

fn exec(name: &str, adjust: Adjust) -> nix::Result<Infallible> {
    let mut argv: Vec<Arg> = std::env::args_os().map(|word| word.as_os_str().into()).collect();
    let mut entries = run::environment();
    let mut env = Environment(&mut entries);
    let is_own = |directory: &Path| is_wrapper_directory(directory) && directory.ends_with(name);
    let program = Arg::from(find(name, env.path(), is_own).ok_or(Errno::ENOENT)?.as_os_str());
    // The tool may be another wrapper that searches `PATH`, and CMake finds its modules that way.
    env.remove_from_path(is_own);
    if argv[0].as_bytes().contains(&b'/') {
        argv[0] = program.clone();
    }
    if env.count().is_some() && is_bound() {
        env.clear_count();
    }
    adjust(&mut env, &mut argv);
    let c_string = |arg: &Arg| CString::new(arg.as_bytes()).map_err(|_| Errno::EINVAL);
    let c_strings = |all: &[Arg]| all.iter().map(c_string).collect::<nix::Result<Vec<_>>>();
    sys::restore_sigpipe()?;
    execvpe(&c_string(&program)?, &c_strings(&argv)?, &c_strings(&entries)?)
}

/// Finds the tool. A program that comes before the wrapper may be its caller, so it is tried last.
fn find(name: &str, mut path: Vec<PathBuf>, is_own: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    if path.is_empty() {
        path = STANDARD_PATH.map(PathBuf::from).into();
    }
    let own = path.iter().position(|directory| is_own(directory)).unwrap_or(0);
    path.rotate_left(own);
    let is_wrapper = |it: &Path| it.canonicalize().is_ok_and(|real| real.ends_with("clusterctl"));
    let mut candidates = path.iter().map(|directory| Path::new(".").join(directory).join(name));
    candidates.find(|it| is_program(it) && !is_wrapper(it))
}

/// Whether the user has bound this process to fewer CPUs than the job's init has.
fn is_bound() -> bool {
    let cpus_of = |pid| {
        let mask = sched_getaffinity(Pid::from_raw(pid)).ok()?;
        Some((0..CpuSet::count()).filter(|cpu| mask.is_set(*cpu) == Ok(true)).count())
    };
    let online = sysconf(SysconfVar::_NPROCESSORS_ONLN).ok().flatten();
    let own = cpus_of(0);
    // Asking about another process takes a guest home, so the usual case must not need that.
    own < online.and_then(|count| usize::try_from(count).ok()) && own < cpus_of(1)
}
