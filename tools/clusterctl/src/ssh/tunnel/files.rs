//! Sends a checkpoint file through a stream, as a frame with its length and then its bytes.

use crate::{output, table};
use holon_api::frame::Connection;
use holon_filetree::Capacity;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

const CHUNK_LEN: usize = 256 << 10;
const PROGRESS_TIME: Duration = Duration::from_secs(3);

/// Returns a function that prints how many of a total number of bytes are done. It does so only
/// on a terminal, because stderr is also the job's.
pub(crate) fn progress(verb: &'static str) -> impl FnMut(u64, u64) {
    let mut shown = Instant::now();
    move |done, total| {
        if shown.elapsed() >= PROGRESS_TIME && io::stderr().is_terminal() {
            let (done, total) = (table::size(done), table::size(total));
            output::note(&format!("clusterctl: {verb} {done} of {total}"));
            shown = Instant::now();
        }
    }
}

pub(crate) fn send(file: &File, to: &Connection, progress: impl FnMut(u64, u64)) -> io::Result<()> {
    let len = file.metadata()?.len();
    to.send(&len)?;
    in_chunks(len, progress, |chunk, at| {
        file.read_exact_at(chunk, at)?;
        to.socket().write_all(chunk)
    })
}

pub(crate) fn receive(
    file: &File,
    from: &Connection,
    progress: impl FnMut(u64, u64),
) -> io::Result<()> {
    let len: u64 = from.receive()?.ok_or(io::ErrorKind::UnexpectedEof)?.value;
    let space = Capacity::of(file)?;
    if space.total > 0 && len > space.available / 2 {
        let size = table::size(len);
        return Err(io::Error::other(format!("{size} is more than half of the free disk space")));
    }
    in_chunks(len, progress, |chunk, at| {
        from.socket().read_exact(chunk)?;
        file.write_all_at(chunk, at)
    })
}

fn in_chunks(
    len: u64,
    mut progress: impl FnMut(u64, u64),
    mut copy: impl FnMut(&mut [u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_LEN];
    (0..len).step_by(CHUNK_LEN).try_for_each(|at| {
        progress(at, len);
        let rest = usize::try_from(len - at).unwrap_or(CHUNK_LEN);
        copy(&mut buffer[..rest.min(CHUNK_LEN)], at)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn an_oversized_or_truncated_file_is_an_error() {
        let error = |len: u64| {
            let (ours, theirs) = UnixStream::pair().expect("sockets");
            Connection::new(theirs).send(&len).expect("sent");
            let file = tempfile::tempfile().expect("a file");
            receive(&file, &Connection::new(ours), |_, _| {}).expect_err("refused")
        };
        assert!(error(1 << 60).to_string().contains("free disk space"));
        assert_eq!(error(1).kind(), io::ErrorKind::UnexpectedEof);
    }
}
