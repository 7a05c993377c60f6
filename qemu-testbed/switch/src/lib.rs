//! The cluster's network: an Ethernet switch of our own between the guests' `-netdev stream`
//! sockets, with faults by direction (`fault`), learning and delays (`fabric`), and capture files
//! (`pcap`). One thread moves all frames, in batches.

mod fabric;
mod fault;
pub mod pcap;
mod port;
mod run;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Sender};
use std::sync::Arc;
use std::thread;

use anyhow::{anyhow, Result};
use mio::Waker;
use serde::{Deserialize, Serialize};

pub use fabric::{Mac, Port};
pub use fault::{Counters, Faults};

/// What the supervisor asks of the switch.
#[derive(Debug)]
enum Command {
    Set { from: Port, to: Port, faults: Faults },
    AdmitOnly(Vec<Mac>),
    Clear,
    Reseed(u64),
    Report(Sender<Vec<LinkReport>>),
}

/// One direction, as `status` shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LinkReport {
    /// Sending node's index.
    pub from: Port,
    /// Receiving node's index.
    pub to: Port,
    /// Faults in force.
    pub faults: Faults,
    /// What passed.
    pub counters: Counters,
}

/// A running switch; it ends with the process.
#[derive(Debug)]
pub struct Switch {
    commands: Sender<Command>,
    waker: Arc<Waker>,
}

impl Switch {
    /// Listens on one socket per node and starts to switch.
    pub fn start(sockets: &[PathBuf], captures: &Path, seed: u64) -> Result<Self> {
        let (commands, inbox) = mpsc::channel();
        let mut state = run::Loop::new(sockets, captures, seed, inbox)?;
        let waker = state.waker();
        thread::Builder::new().name("switch".into()).spawn(move || {
            if let Err(error) = state.run() {
                eprintln!("switch: {error:#}");
                std::process::exit(1);
            }
        })?;
        Ok(Self { commands, waker })
    }

    /// Sets one direction's faults.
    pub fn set(&self, from: Port, to: Port, faults: Faults) -> Result<()> {
        self.send(Command::Set { from, to, faults })
    }

    /// Drops the frames from and to any address but these, of which each port has one.
    pub fn admit_only(&self, macs: Vec<Mac>) -> Result<()> {
        self.send(Command::AdmitOnly(macs))
    }

    /// Takes all faults away, and the filter.
    pub fn clear(&self) -> Result<()> {
        self.send(Command::Clear)
    }

    /// Restarts the sequence of random faults from a seed.
    pub fn reseed(&self, seed: u64) -> Result<()> {
        self.send(Command::Reseed(seed))
    }

    /// The state of every direction.
    pub fn report(&self) -> Result<Vec<LinkReport>> {
        let (reply, answer) = mpsc::channel();
        self.send(Command::Report(reply))?;
        Ok(answer.recv()?)
    }

    fn send(&self, command: Command) -> Result<()> {
        self.commands.send(command).map_err(|_| anyhow!("the switch has stopped"))?;
        self.waker.wake()?;
        Ok(())
    }
}
