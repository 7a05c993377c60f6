//! The `holond` binary, which runs as the daemon, as PID 1 of each job, and as an admin command.

use clap::{Parser, Subcommand};
use holon_cli::holond::{Args, Command as UserCommand};
use std::io::Write;
use std::process::ExitCode;
use std::sync::OnceLock;

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    User(UserCommand),
    /// Remove the WireGuard interface. Run by udev when the module is unloaded.
    #[command(hide = true)]
    TakeDown,
    /// Log which jobs keep running. Run by systemd after the daemon has stopped.
    #[command(hide = true)]
    Ended,
    /// Move or end the jobs on this node. Run by systemd during a shutdown.
    #[command(hide = true)]
    Shutdown,
    /// End the jobs that `shutdown` has left behind. Run by systemd after that command.
    #[command(hide = true)]
    FinishShutdown,
    /// Hand guests back, and bring this node's jobs home. Run before the machine sleeps.
    #[command(hide = true)]
    Suspend,
    /// Stop Holon on this node, unless jobs are running. Run when the package is removed.
    #[command(hide = true)]
    Leave,
    /// Configure this machine as a node. Run by `clusterctl init` and `clusterctl join`.
    #[command(hide = true)]
    Enrol,
    /// Wait until a mirror may continue without its peer. Run by DRBD.
    #[command(hide = true)]
    FencePeer {
        /// The volume's name.
        volume: String,
    },
    /// Write the stamps of a mounted volume. Run by the daemon.
    #[command(hide = true)]
    Stamp,
    /// Create a job's namespaces and become its PID 1. Run by the daemon.
    #[command(hide = true)]
    JobInit {
        /// The configuration, as JSON.
        config: String,
    },
    /// Sleep in a system call so that the module can inspect it. Run by the daemon.
    #[command(hide = true)]
    SleepIn {
        /// The system call.
        kind: holond::Sleep,
    },
}

/// A logger that writes to stderr, with priority prefixes if stderr is the journal.
struct Journal {
    is_read: OnceLock<bool>,
}

static JOURNAL: Journal = Journal { is_read: OnceLock::new() };

impl log::Log for Journal {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.level() <= log::Level::Info
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            let priority = match record.level() {
                log::Level::Error => 3,
                log::Level::Warn => 4,
                log::Level::Info => 6,
                log::Level::Debug | log::Level::Trace => 7,
            };
            // Messages can contain text from users, which must not be able to forge log lines.
            let line = record.args().to_string().replace(char::is_control, " ");
            let is_read = || std::env::var_os("JOURNAL_STREAM").is_some();
            let line = match *self.is_read.get_or_init(is_read) {
                true => format!("<{priority}>{line}\n"),
                false => format!("holond: {line}\n"),
            };
            // Standard error has no buffer, and each write wakes the journal.
            let _ = std::io::stderr().write_all(line.as_bytes());
        }
    }

    fn flush(&self) {}
}

fn print_key() -> anyhow::Result<()> {
    let line = holond::wireguard::key_line()?;
    writeln!(std::io::stdout(), "{line}")?;
    Ok(())
}

fn main() -> ExitCode {
    let args = Args::<Command>::parse();
    if log::set_logger(&JOURNAL).is_ok() {
        log::set_max_level(log::LevelFilter::Info);
    }
    let result = match &args.command {
        Some(Command::User(UserCommand::Key)) => print_key(),
        Some(Command::User(UserCommand::Check { file, machine, member, token })) => {
            return holond::check::run(file.as_deref(), *machine, member.as_deref(), *token)
        }
        Some(Command::User(UserCommand::ForceMembership { without })) => {
            holond::join::force::force_membership(without)
        }
        Some(Command::User(UserCommand::SetAddress { addresses })) => {
            holond::join::address::set(addresses)
        }
        Some(Command::User(UserCommand::Reset)) => holond::join::enrol::reset(),
        Some(Command::Enrol) => holond::join::enrol::run(),
        Some(Command::FencePeer { volume }) => return holond::volume::fence_peer(volume),
        Some(Command::Stamp) => holond::volume::write_stamps(),
        Some(Command::TakeDown) => holond::wireguard::take_down(),
        Some(Command::Ended) => holond::lifecycle::teardown::ended(),
        Some(Command::Shutdown) => holond::lifecycle::shutdown::run(),
        Some(Command::FinishShutdown) => holond::lifecycle::shutdown::finish(),
        Some(Command::Suspend) => holond::lifecycle::suspend::run(),
        Some(Command::Leave) => holond::lifecycle::teardown::leave(),
        Some(Command::JobInit { config }) => holond::init::run(config),
        Some(Command::SleepIn { kind }) => holond::sleep_in(*kind),
        None => holond::daemon::run(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
