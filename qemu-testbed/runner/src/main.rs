//! The testbed, `cargo testbed`. See `qemu-testbed/README.md`.
//!
//! `image` builds the guest image and `build` builds Holon for it. `instance` runs a cluster of
//! guests (`node`) on a virtual Ethernet switch (`switch`). `test`, `demo`, `record` and `bench`
//! use such clusters through `support`, and `scenario` has the tests that run on them. `cli`
//! defines the command line, and this file dispatches it.

mod bench;
mod build;
mod cli;
mod delay;
mod demo;
mod environment;
mod given;
mod host;
mod image;
mod instance;
mod node;
mod place;
mod process;
mod record;
mod scenario;
mod support;
mod test;
mod ui;

use std::fmt::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{bail, Result};
use clap::Parser;

use build::tools::{self, Profile};
use build::Purpose;
use cli::{Cli, Command, Files, NodeName};
use holon_switch as switch;
use host::Consent;
use image::Contents;
use instance::client::Instance;
use instance::control::{Balance, Boot, NodeState, Status};
use instance::up::{self, Payload, Size, Spec};
use instance::{ready, reload, supervisor};
use node::ssh::Terminal;
use switch::Faults;

fn main() -> ExitCode {
    environment::normalize();
    let cli = Cli::parse();
    match run(cli) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("testbed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli) -> Result<ExitCode> {
    if cli.preloads() {
        image::choose_contents(Contents::Preloaded);
    }
    let dir = cli.dir.unwrap_or_else(place::default_instance);
    let kernel = if cli.hardware { image::Kernel::Hardware } else { cli.kernel };
    image::choose(kernel);
    if let Some(accelerator) = cli.accel {
        node::accelerator::choose(accelerator);
    }
    if cli.incremental {
        build::prefer_incremental();
    }
    delay::choose(cli.step_delay);
    match cli.command {
        Command::Prepare(args) => prepare(&args)?,
        Command::Build(args) => build(&args)?,
        Command::Up(args) => up(&dir, &args)?,
        Command::Down => up::down(&dir)?,
        Command::Reload => reload(&dir)?,
        Command::Status => status(&dir)?,
        Command::Exec(args) => exec(&dir, &args)?,
        Command::Push { node, source, destination } => {
            Instance::open(&dir)?.ssh(node.0)?.push(&source, &destination)?;
        }
        Command::Pull { node, source, destination } => {
            Instance::open(&dir)?.ssh(node.0)?.pull(&source, &destination)?;
        }
        Command::Programs { packages, compile } => {
            support::programs::provide(Instance::open(&dir)?, &packages, compile.as_deref())?;
        }
        Command::Kill { node } => Instance::open(&dir)?.kill(node.0)?,
        Command::Start { node, fresh } => start(&dir, node, fresh)?,
        Command::Pause { node } => Instance::open(&dir)?.pause(node.0)?,
        Command::Resume { node } => Instance::open(&dir)?.resume(node.0)?,
        Command::Link(args) => link(&dir, &args)?,
        Command::Test(args) if args.list => {
            ui::print(&test::select(&args, kernel)?.join("\n"))?;
        }
        Command::Test(args) => {
            note_files(args.files);
            if !args.no_slab_debug {
                image::enable_slab_debug();
            }
            if args.reuse {
                build::prefer_incremental();
            }
            return test::run(&dir, &args, consent(args.yes));
        }
        Command::Demo(args) => {
            return test::report::record_demo(|| demo::run(&dir, consent(args.yes)))
        }
        Command::Report(args) => return test::report::run(&args),
        Command::Record(args) => record::run(&dir, &args, consent(args.yes))?,
        Command::Bench(args) if args.list => ui::print(&bench::names().join("\n"))?,
        Command::Bench(args) => {
            tools::choose(if args.dev { Profile::Tested } else { Profile::Shipped });
            return bench::run(&dir, &args.names, args.options, consent(args.yes));
        }
        Command::Supervise => supervisor::run(&dir)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn consent(yes: bool) -> Consent {
    if yes {
        Consent::Given
    } else {
        Consent::Ask
    }
}

fn prepare(args: &cli::Prepare) -> Result<()> {
    let image = match args.fresh {
        true => image::prepare_fresh(consent(args.yes))?,
        false => image::prepare(consent(args.yes))?,
    };
    ui::print(&format!("root:   {}", image.root.path.display()))?;
    ui::print(&format!("kernel: {}", image.root.kernel))?;
    ui::print(&format!("image:  {}", image.dir.display()))
}

fn build(args: &cli::Build) -> Result<()> {
    tools::choose(if args.dev { Profile::Tested } else { Profile::Shipped });
    for package in build::all(consent(args.yes))?.1 {
        ui::print(&package.to_string_lossy())?;
    }
    if args.selftest {
        ui::print(&build::selftest_module()?.to_string_lossy())?;
    }
    Ok(())
}

fn note_files(files: Files) {
    if files == Files::Nfs {
        ui::note("Holon has no NFS mode; --files nfs selects holonfs");
    }
}

fn reload(dir: &Path) -> Result<()> {
    let mut instance = Instance::open(dir)?;
    image::choose_contents(instance.config.image.contents);
    if instance.config.image.contents == Contents::Lean {
        build::choose(Purpose::Trial);
    }
    build::prefer_incremental();
    let (image, packages) = build::all(Consent::Ask)?;
    reload::run(&mut instance, &image, &packages)
}

fn up(dir: &Path, args: &cli::Up) -> Result<()> {
    let size = Size {
        nodes: args.nodes,
        mem_mb: args.mem,
        cpus: args.cpus,
        wide: args.wide.map(|node| node.0),
        // A size is copied freely, and this one is needed until the process exits.
        models: args
            .cpu
            .iter()
            .map(|it| (it.node.0, &*it.model.clone().leak()))
            .collect::<Vec<_>>()
            .leak(),
        ..Size::USUAL
    };
    let payload = match (args.bare, args.no_build) {
        (true, _) => Payload::Bare,
        (false, true) => Payload::LastBuild,
        (false, false) => Payload::Holon,
    };
    let purpose = if args.no_build { build::last_purpose() } else { Purpose::Trial };
    build::choose(purpose);
    if purpose == Purpose::Trial {
        image::choose_contents(Contents::Lean);
    }
    note_files(args.files);
    if args.yes {
        host::prepare(Consent::Given)?;
    }
    let (seed, encryption) = (args.seed, args.encryption);
    let (balance, are_unlike) = (Balance::All, !args.alike && !args.bare);
    up::up(dir, Spec { size, seed, payload, encryption, balance, are_unlike })?.detach()
}

fn status(dir: &Path) -> Result<()> {
    let mut instance = Instance::open(dir)?;
    let status = instance.status()?;
    let config = &instance.config;
    let (dir, mem_mb, cpus, seed) = (dir.display(), config.mem_mb, config.cpus, config.seed);
    let mut text = format!("{dir}: {mem_mb} MB, {cpus} CPU each, seed {seed}\n");
    for (index, state) in status.nodes.iter().enumerate() {
        let (node, port) = (index + 1, config.ssh_ports[index]);
        let state = format!("{state:?}").to_lowercase();
        let serial = config.file(node, "serial.log");
        let serial = serial.display();
        writeln!(text, "node{node}  {state:8} 10.77.0.{node}  ssh port {port}  console {serial}")?;
    }
    write_links(&mut text, &status)?;
    ui::print(text.trim_end())
}

fn write_links(text: &mut String, status: &Status) -> fmt::Result {
    for link in &status.links {
        let (from, to, c) = (link.from + 1, link.to + 1, link.counters);
        write!(text, "node{from} -> node{to}: {} frames, {} bytes", c.frames, c.bytes)?;
        if c.dropped + c.duplicated + c.reordered + c.corrupted > 0 {
            write!(
                text,
                ", {} dropped, {} duplicated, {} reordered, {} corrupted",
                c.dropped, c.duplicated, c.reordered, c.corrupted
            )?;
        }
        if !link.faults.is_none() {
            write!(text, "; now {:?}", link.faults)?;
        }
        text.push('\n');
    }
    Ok(())
}

fn exec(dir: &Path, args: &cli::Exec) -> Result<()> {
    let ssh = Instance::open(dir)?.ssh(args.node.0)?;
    let terminal = if args.terminal { Terminal::Yes } else { Terminal::No };
    // ssh takes our place, so that signals, streams and status are its own affair.
    Err(ssh.exec(&args.words, terminal).exec().into())
}

fn start(dir: &Path, NodeName(node): NodeName, fresh: bool) -> Result<()> {
    let mut instance = Instance::open(dir)?;
    let boot = if fresh { Boot::Warm } else { Boot::Cold };
    instance.start(node, boot)?;
    ready::one(&mut instance, node, boot)
}

fn link(dir: &Path, args: &cli::Link) -> Result<()> {
    let mut instance = Instance::open(dir)?;
    let (Some(NodeName(a)), Some(NodeName(b))) = (args.a, args.b) else {
        return if args.filter_macs { instance.filter_macs() } else { instance.link_clear() };
    };
    if a == b {
        bail!("a link needs two different nodes");
    }
    let faults = Faults {
        down: args.down,
        loss: args.loss,
        delay_ms: args.delay,
        dup: args.dup,
        reorder: args.reorder,
        corrupt: args.corrupt,
        rate_mbit: args.rate,
        frame_max: 0,
    };
    instance.link(a, b, faults)?;
    if !args.one_way {
        instance.link(b, a, faults)?;
    }
    let status = instance.status()?;
    if status.nodes.contains(&NodeState::Off) {
        ui::note("some nodes are off; the faults will also apply once they are started");
    }
    Ok(())
}
