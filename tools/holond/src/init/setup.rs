//! Creates a job's namespaces and forks its PID 1.

use super::cursor::{self, Cursor};
use super::ipc_limits::IpcLimits;
use super::proto::InitConfig;
use super::{main_loop, sandbox, view};
use crate::host::{cgroup, sys};
use anyhow::{Context, Result};
use nix::sched::{unshare, CloneFlags};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::unistd::ForkResult;
use std::io::{Read, Write};
use std::os::unix::net::UnixListener;
use std::process::exit;

/// The line that PID 1 prints when it serves requests. It follows the line with its host PID.
pub(crate) const READY: &str = "ready";

/// Runs the job's init until the job ends.
///
/// Stdout is a pipe to the daemon. It carries the host PID of the init, and then either `ready` or
/// an error message. Stdin ends when the daemon has had this process moved into the job's cgroup.
pub fn run(config: &str) -> Result<()> {
    let config: InitConfig =
        serde_json::from_str(config).context("invalid job-init configuration")?;
    std::io::stdin().read_to_end(&mut Vec::new()).context("cannot wait for the job's cgroup")?;
    cgroup::check_inside(config.instance).context("cannot enter the job's cgroup")?;
    let first_pid =
        cursor::begin(config.slot, config.instance.job, &cursor::taken(), &config.strays);
    if let Err(error) = cgroup::check_limits(config.instance, config.resources) {
        // There is no init yet, so the line for its PID stays empty.
        let _ = writeln!(std::io::stdout(), "\n{error}");
        exit(1);
    }
    nix::unistd::setsid().context("setsid")?;
    let flags = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWPID;
    // Bind before the root changes, so that the socket is at the path that the daemon uses.
    let listener = UnixListener::bind(&config.socket).context("cannot create the init's socket")?;
    let ipc_limits = IpcLimits::read()?;
    unshare(flags).context("cannot create the job's namespaces")?;
    ipc_limits.apply()?;
    config.lead.map_or(Ok(()), crate::host::clock::Clocks::give_to_children)?;
    let (gate_out, gate_in) = std::io::pipe().context("pipe")?;
    match sys::fork_single_threaded().context("cannot fork the job's PID 1")? {
        ForkResult::Parent { child } => {
            drop(gate_out);
            let _ = writeln!(std::io::stdout(), "{child}");
            drop(gate_in);
            Ok(())
        }
        ForkResult::Child => {
            drop(gate_in);
            // Wait for the line above, so that the two writers' lines come in order.
            let _ = (&gate_out).read(&mut [0]);
            let code = match pid_one(&config, listener, first_pid) {
                Ok(()) => 0,
                Err(error) => {
                    let _ = writeln!(std::io::stdout(), "{error:#}");
                    1
                }
            };
            exit(code)
        }
    }
}

fn pid_one(config: &InitConfig, listener: UnixListener, first_pid: u32) -> Result<()> {
    nix::unistd::sethostname(&config.hostname).context("sethostname")?;
    // These are read from a signalfd. A PID 1 gets no other signals from inside its namespace.
    let mut wanted = SigSet::empty();
    wanted.add(Signal::SIGCHLD);
    wanted.add(Signal::SIGTERM);
    // This lets it change the foreground group of its terminal from the background.
    wanted.add(Signal::SIGTTOU);
    nix::sys::signal::sigprocmask(SigmaskHow::SIG_BLOCK, Some(&wanted), None)?;
    prctl::set_name(c"holon-init").context("prctl")?;
    let device = main_loop::open_device();
    let cursor = Cursor::start(config.slot, first_pid).context("cannot set the job's PID range")?;
    view::build(config, device.as_ref())?;
    // An NFS mount uses the network of the process that has made it, so this comes after the view.
    if config.sandboxed.is_some() {
        sandbox::leave_network().context("cannot isolate the job from the network")?;
    } else if config.has_network {
        unshare(CloneFlags::CLONE_NEWNET).context("cannot create the job's network namespace")?;
    }
    // The jobs of all users would otherwise share the keyring of the daemon.
    sys::new_session_keyring().context("cannot create the job's keyring")?;
    let server = main_loop::Init::new(config, listener, wanted, device, cursor)?;
    let mut told = std::io::stdout();
    writeln!(told, "{READY}")?;
    told.flush()?;
    // Close the pipe, so that the daemon reads end of file.
    let null = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    for fd in 0..2 {
        sys::place_fd(std::os::fd::AsFd::as_fd(&null), fd)?;
    }
    server.serve()
}
