//! The client of the agent, and assertions for test cases.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::process::CommandExt,
    },
    process::Command,
    str::FromStr,
};

use crate::{
    sys::{pipe, Device},
    Outcome,
};

/// A connection to the agent.
pub(crate) struct Peer {
    commands: TcpStream,
    answers: BufReader<TcpStream>,
    device: Device,
}

/// A file on the agent's node that is open on this node.
pub(crate) struct Remote {
    /// The local proxy file.
    pub(crate) fd: OwnedFd,
    /// The slot of the agent's node.
    pub(crate) slot: u32,
    /// The file's ID on that node.
    pub(crate) file: u64,
    /// The agent's handle for the other end of the pipe or terminal.
    pub(crate) other: u32,
    /// The agent's handle for the file itself.
    pub(crate) own: u32,
    /// The PID of the terminal's session leader on the agent's node, or 0.
    pub(crate) leader: i32,
}

/// Prefixes an error with the name of the operation.
pub(crate) fn told<E: std::fmt::Display>(what: &str) -> impl Fn(E) -> String + '_ {
    move |error| format!("{what}: {error}")
}

/// Fails with the message `what` unless the condition holds.
pub(crate) fn expect(what: &str, truth: bool) -> Outcome {
    match truth {
        true => Ok(()),
        false => Err(what.to_owned()),
    }
}

/// Fails unless the values are equal.
pub(crate) fn same<T: PartialEq + std::fmt::Debug>(what: &str, got: T, wanted: T) -> Outcome {
    match got == wanted {
        true => Ok(()),
        false => Err(format!("{what}: {got:?} instead of {wanted:?}")),
    }
}

/// Fails unless `got` is the error `errno`.
pub(crate) fn fails<T: std::fmt::Debug>(
    what: &str,
    got: std::io::Result<T>,
    errno: i32,
) -> Outcome {
    match got {
        Err(error) if error.raw_os_error() == Some(errno) => Ok(()),
        other => Err(format!("{what}: {other:?} instead of errno {errno}")),
    }
}

impl Peer {
    pub(crate) fn connect(address: &str) -> Result<Self, String> {
        let commands = TcpStream::connect(address).map_err(told("connect"))?;
        commands.set_nodelay(true).map_err(told("connect"))?;
        let answers = BufReader::new(commands.try_clone().map_err(told("connect"))?);
        let device = Device::open().map_err(told("/dev/holon"))?;
        Ok(Self { commands, answers, device })
    }

    /// Sends a command to the agent and returns its reply.
    pub(crate) fn tell(&mut self, command: &str) -> Result<String, String> {
        self.commands.write_all(format!("{command}\n").as_bytes()).map_err(told(command))?;
        let mut answer = String::new();
        self.answers.read_line(&mut answer).map_err(told(command))?;
        let answer = answer.trim_end_matches('\n');
        match answer.split_once(' ') {
            Some(("ok", rest)) => Ok(rest.to_owned()),
            _ => Err(format!("{command}: {answer}")),
        }
    }

    /// Sends a command and parses the reply as a list of numbers.
    pub(crate) fn ask<T: FromStr>(&mut self, command: &str) -> Result<Vec<T>, String> {
        let answer = self.tell(command)?;
        let numbers: Result<Vec<T>, _> = answer.split(' ').map(str::parse).collect();
        numbers.map_err(|_| format!("{command}: {answer}"))
    }

    /// Creates a file on the agent's node and opens a proxy for it.
    pub(crate) fn make(&mut self, kind: &str, flags: i32) -> Result<Remote, String> {
        let numbers: Vec<u64> = self.ask(&format!("make {kind}"))?;
        let [slot, file, other, own, ref more @ ..] = numbers[..] else {
            return Err("make: not four numbers".to_owned());
        };
        let leader = more.first().map_or(0, |pid| *pid as i32);
        let slot = slot as u32;
        let fd = self.device.take(slot, file, flags).map_err(told("open"))?;
        Ok(Remote { fd, slot, file, other: other as u32, own: own as u32, leader })
    }

    /// Opens another proxy for the same file.
    pub(crate) fn again(&self, remote: &Remote, flags: i32) -> std::io::Result<OwnedFd> {
        self.device.take(remote.slot, remote.file, flags)
    }

    /// Drops the agent's references, so that only our proxy keeps the file open.
    pub(crate) fn alone(&mut self, remote: &Remote) -> Outcome {
        self.tell(&format!("close {}", remote.own))?;
        self.tell("release").map(drop)
    }

    /// Exports a local descriptor.
    pub(crate) fn export(&self, fd: &OwnedFd) -> std::io::Result<(u32, u64)> {
        self.device.export(fd)
    }

    /// Exports a new local pipe, and returns this node's slot and the file ID.
    pub(crate) fn local_number(&self) -> std::io::Result<(u32, u64)> {
        let (read, _write) = pipe()?;
        self.device.export(&read)
    }
}

/// Runs a command with a remote file as descriptor `fd`, or 0, 1 and 2 (`all`).
pub(crate) fn run(address: &str, kind: &str, fd: &str, command: &[&str]) -> Outcome {
    let mut peer = Peer::connect(address)?;
    let remote = peer.make(kind, libc::O_RDWR)?;
    let targets: Vec<i32> = match fd {
        "all" => vec![0, 1, 2],
        one => vec![one.parse().map_err(told("descriptor"))?],
    };
    for target in &targets {
        // SAFETY: replaces a descriptor that nothing here uses any more.
        if unsafe { libc::dup2(remote.fd.as_raw_fd(), *target) } < 0 {
            return Err("dup2".to_owned());
        }
    }
    let [program, arguments @ ..] = command else {
        return Err("no command".to_owned());
    };
    peer.tell(&format!("text-after 300 {} {}", remote.other, "hello\\sthere\\n"))?;
    if targets == [0, 1, 2] {
        return Err(Command::new(program).args(arguments).exec().to_string());
    }
    let status = Command::new(program).args(arguments).status().map_err(told(program))?;
    println!("{program}: {status}");
    expect("status", status.success())
}
