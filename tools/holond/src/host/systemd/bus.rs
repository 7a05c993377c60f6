//! Calls the methods of systemd's manager; see org.freedesktop.systemd1(5).
//!
//! Like `systemctl` when root runs it, this talks D-Bus to systemd directly, which also works while
//! no message bus is running. systemd sends the signals of all units to each such connection, so
//! one is kept only for the duration of an operation.

use anyhow::{bail, ensure, Context as _, Result};
use serde::{de::DeserializeOwned, Serialize};
use std::io::{BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Instant;
use zvariant::serialized::{Context, Data};
use zvariant::{ObjectPath, OwnedObjectPath, OwnedValue, Type, Value, LE};

const SOCKET: &str = "/run/systemd/private";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const PROPERTIES: &str = "org.freedesktop.DBus.Properties";

/// The length of the part of a header that precedes its fields.
const FIXED_LEN: usize = 16;
/// The specification's limit.
const MESSAGE_LEN_MAX: usize = 1 << 27;
/// The length of the reply to a successful authentication: `DATA`, and `OK` with the server's ID.
const WELCOME_LEN: usize = 43;

// Message types.
const CALL: u8 = 1;
const RETURN: u8 = 2;
const ERROR: u8 = 3;
// Header fields.
const PATH: u8 = 1;
const INTERFACE: u8 = 2;
const MEMBER: u8 = 3;
const DESTINATION: u8 = 6;
const SIGNATURE: u8 = 8;

/// The byte order, type, flags, version, length of the body, serial number and fields.
type Header<'a> = (u8, u8, u8, u8, u32, u32, Vec<(u8, Value<'a>)>);

/// A connection for one call, all of whose waits end at the same time.
pub(super) struct Bus {
    stream: BufReader<UnixStream>,
    end: Instant,
}

struct Message {
    kind: u8,
    ends_job: bool,
    body: Vec<u8>,
}

impl Message {
    fn parse<T: DeserializeOwned + Type>(&self) -> Result<T> {
        let data = Data::new(self.body.as_slice(), context());
        Ok(data.deserialize::<T>().context("cannot parse a message from systemd")?.0)
    }
}

fn context() -> Context {
    Context::new_dbus(LE, 0)
}

impl Bus {
    pub(super) fn connect(end: Instant) -> Result<Self> {
        let stream = UnixStream::connect(SOCKET).context("cannot connect to systemd")?;
        Self::authenticate(stream, end)
    }

    fn authenticate(mut stream: UnixStream, end: Instant) -> Result<Self> {
        // systemd can overlook a message that it reads together with `BEGIN`, so the call must not
        // be sent before the reply to this.
        stream.write_all(b"\0AUTH EXTERNAL\r\nDATA\r\nBEGIN\r\n")?;
        let mut bus = Self { stream: BufReader::new(stream), end };
        let mut welcome = [0; WELCOME_LEN];
        bus.read(&mut welcome)?;
        ensure!(welcome.starts_with(b"DATA\r\nOK "), "systemd has refused the connection");
        Ok(bus)
    }

    /// Calls a method with a tuple of arguments.
    pub(super) fn call<R: DeserializeOwned + Type>(
        &mut self,
        method: &str,
        args: &(impl Serialize + Type),
    ) -> Result<R> {
        self.exchange(&encode(MANAGER, method, args)?)
    }

    /// Reads a property of the manager whose type is `t`.
    pub(super) fn number(mut self, name: &str) -> Result<u64> {
        let value: OwnedValue = self.exchange(&encode(PROPERTIES, "Get", &(MANAGER, name))?)?;
        Ok(u64::try_from(value)?)
    }

    fn exchange<R: DeserializeOwned + Type>(&mut self, call: &[u8]) -> Result<R> {
        self.stream.get_mut().write_all(call)?;
        loop {
            let message = self.receive()?;
            match message.kind {
                RETURN => return message.parse(),
                ERROR => bail!("systemd: {}", message.parse::<String>()?),
                _ => {}
            }
        }
    }

    /// Calls a method that queues a job in systemd, and waits for that job.
    pub(super) fn run_job(mut self, method: &str, args: &(impl Serialize + Type)) -> Result<()> {
        let queued: OwnedObjectPath = self.call(method, args)?;
        loop {
            let message = self.receive()?;
            if !message.ends_job {
                continue;
            }
            let (_, job, unit, result): (u32, OwnedObjectPath, String, String) = message.parse()?;
            if job == queued {
                let is_good = matches!(result.as_str(), "done" | "skipped");
                ensure!(is_good, "systemd reports \"{result}\"; see `journalctl -u {unit}`");
                return Ok(());
            }
        }
    }

    fn receive(&mut self) -> Result<Message> {
        let mut fixed = [0; FIXED_LEN];
        self.read(&mut fixed)?;
        let number = |at: usize| LE.read_u32(&fixed[at..at + 4]) as usize;
        let header_len = FIXED_LEN + number(12).next_multiple_of(8);
        let len = header_len + number(4);
        ensure!(fixed[0] == b'l' && len <= MESSAGE_LEN_MAX, "invalid message from systemd");
        let mut bytes = fixed.to_vec();
        bytes.resize(len, 0);
        self.read(&mut bytes[FIXED_LEN..])?;
        let body = bytes[header_len..].to_vec();
        let data = Data::new(bytes, context());
        let ((_, kind, .., fields), _) = data.deserialize::<Header<'_>>()?;
        let ends_job = fields.contains(&(MEMBER, Value::from("JobRemoved")));
        Ok(Message { kind, ends_job, body })
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<()> {
        const LATE: &str = "systemd did not respond in time";
        let left = self.end.saturating_duration_since(Instant::now());
        ensure!(!left.is_zero(), LATE);
        self.stream.get_ref().set_read_timeout(Some(left))?;
        match self.stream.read_exact(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => bail!(LATE),
            result => result.context("lost the connection to systemd"),
        }
    }
}

fn encode<A: Serialize + Type>(interface: &str, method: &str, args: &A) -> Result<Vec<u8>> {
    let pad = |bytes: &mut Vec<u8>| bytes.resize(bytes.len().next_multiple_of(8), 0);
    let body = zvariant::to_bytes(context(), args)?;
    let fields = vec![
        (PATH, Value::from(ObjectPath::try_from("/org/freedesktop/systemd1")?)),
        (INTERFACE, Value::from(interface)),
        (MEMBER, Value::from(method)),
        (DESTINATION, Value::from("org.freedesktop.systemd1")),
    ];
    let header: Header<'_> = (b'l', CALL, 0, 1, u32::try_from(body.len())?, 1, fields);
    let mut bytes = zvariant::to_bytes(context(), &header)?.to_vec();
    if !body.is_empty() {
        // A `Value` would put the signature of several arguments in parentheses.
        let signature = A::SIGNATURE.to_string_no_parens();
        pad(&mut bytes);
        bytes.extend([SIGNATURE, 1, b'g', 0, u8::try_from(signature.len())?]);
        bytes.extend(signature.bytes().chain([0]));
        let fields_len = u32::try_from(bytes.len() - FIXED_LEN)?;
        LE.write_u32(&mut bytes[12..FIXED_LEN], fields_len);
    }
    pad(&mut bytes);
    bytes.extend_from_slice(&body);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const SIGNAL: u8 = 4;

    fn message(kind: u8, member: &str, args: &(impl Serialize + Type)) -> Vec<u8> {
        let mut bytes = encode(MANAGER, member, args).expect("encoded");
        bytes[1] = kind;
        bytes
    }

    /// A connection that has received these messages, and its other end.
    fn connection(messages: &[&[u8]]) -> (Bus, UnixStream) {
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        write!(theirs, "DATA\r\nOK {:032}\r\n", 0).expect("sent");
        theirs.write_all(&messages.concat()).expect("sent");
        let bus = Bus::authenticate(ours, Instant::now() + Duration::from_secs(2));
        (bus.expect("accepted"), theirs)
    }

    fn outcome(messages: &[&[u8]]) -> Result<(), String> {
        let (bus, _theirs) = connection(messages);
        bus.run_job("StartUnit", &("a.scope", "fail")).map_err(|error| error.to_string())
    }

    #[test]
    fn a_property_arrives_as_a_variant() {
        let (bus, _theirs) = connection(&[&message(RETURN, "", &Value::U64(4915))]);
        assert_eq!(bus.number("DefaultTasksMax").expect("a number"), 4915);
    }

    #[test]
    fn only_the_result_of_our_own_job_counts() {
        let path = |text: &'static str| ObjectPath::try_from(text).expect("a path");
        let ended = |job, result: &str| {
            message(SIGNAL, "JobRemoved", &(1_u32, path(job), "a.scope", result))
        };
        let (noise, queued) = (message(SIGNAL, "Other", &()), message(RETURN, "", &path("/7")));
        let done =
            outcome(&[&noise, &queued, &noise, &ended("/6", "failed"), &ended("/7", "done")]);
        assert_eq!(done, Ok(()));
        let failed = outcome(&[&queued, &ended("/6", "done"), &ended("/7", "canceled")]);
        assert!(failed.is_err_and(|it| it.contains("canceled")));
        assert_eq!(outcome(&[&message(ERROR, "", &"no")]), Err("systemd: no".into()));
        assert_eq!(outcome(&[&queued]), Err("systemd did not respond in time".into()));
    }

    #[test]
    fn arguments_are_not_a_structure() {
        let bytes = encode(MANAGER, "StartUnit", &("a", "b")).expect("encoded");
        assert!(bytes.ends_with(b"\x08\x01g\0\x02ss\0\x01\0\0\0a\0\0\0\x01\0\0\0b\0"));
    }
}
