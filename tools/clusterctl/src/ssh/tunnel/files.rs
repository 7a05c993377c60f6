//! Sends a checkpoint file through a stream, as a frame with its length and then its bytes.

use crate::{output, table};
use holon_api::frame::Connection;
use holon_checkpoint_file::Pipeline;
use holon_filetree::Capacity;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::time::{Duration, Instant};

/// The stream has its own flow control, and no replies.
const PIPELINE: Pipeline = Pipeline::plain(256 << 10, 1);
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

pub(crate) fn send(
    file: &File,
    to: &Connection,
    mut progress: impl FnMut(u64, u64),
) -> io::Result<()> {
    let len = file.metadata()?.len();
    to.send(&len)?;
    let put = |at, chunk: &[u8]| {
        progress(at, len);
        to.socket().write_all(chunk)
    };
    PIPELINE.send(file, 0..len, put, || Ok(()))
}

pub(crate) fn receive(
    file: &File,
    from: &Connection,
    mut progress: impl FnMut(u64, u64),
) -> io::Result<()> {
    let len: u64 = from.receive()?.ok_or(io::ErrorKind::UnexpectedEof)?.value;
    let space = Capacity::of(file)?;
    if space.total > 0 && len > space.available / 2 {
        let size = table::size(len);
        return Err(io::Error::other(format!("{size} is more than half of the free disk space")));
    }
    PIPELINE.fetch(file, len, drop, |at, chunk| {
        progress(at, len);
        from.socket().read_exact(chunk)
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
