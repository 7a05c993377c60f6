//! The connection to a running job, which is reestablished after a daemon restart.

use holon_api::frame::Connection;
use holon_api::request::RunInput;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;

/// Shared by those who send: signals from one thread, input from another.
pub(crate) struct Link {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    connection: Arc<Connection>,
    /// There is a job at its other end.
    has_job: bool,
    /// The job takes input from here.
    takes_input: bool,
    /// A piece of input is on its way.
    is_sending: bool,
    /// That piece was discarded, and has to be sent again.
    is_discarded: bool,
}

impl Link {
    /// A connection; the job is still to come.
    pub(crate) fn new(connection: Connection) -> Self {
        let connection = Arc::new(connection);
        let state = State {
            connection,
            has_job: false,
            takes_input: false,
            is_sending: false,
            is_discarded: false,
        };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// The connection that there is now.
    pub(crate) fn connection(&self) -> Arc<Connection> {
        self.state().connection.clone()
    }

    /// The job is there.
    pub(crate) fn has_job(&self, takes_input: bool) {
        self.change(|state| (state.has_job, state.takes_input) = (true, takes_input));
    }

    /// Records output of the job, and returns whether that is the first sign of the job.
    pub(crate) fn has_output(&self) -> bool {
        !std::mem::replace(&mut self.state().has_job, true)
    }

    /// The job is lost; another connection is tried.
    pub(crate) fn lost(&self) {
        self.change(|state| (state.has_job, state.takes_input) = (false, false));
    }

    /// Another connection. Whether the last piece of input was taken is not known: the next goes.
    pub(crate) fn renew(&self, connection: Connection) {
        self.change(|state| {
            state.connection = Arc::new(connection);
            state.is_sending = false;
        });
    }

    /// Like [`Self::renew`], when the input that was not acknowledged is known to be discarded.
    pub(crate) fn renew_and_repeat(&self, connection: Connection) {
        self.change(|state| state.is_discarded = state.is_sending);
        self.renew(connection);
    }

    /// The last piece of input was taken.
    pub(crate) fn input_taken(&self) {
        self.change(|state| state.is_sending = false);
    }

    /// Sends a word to the job; false if there is none.
    pub(crate) fn say(&self, word: &RunInput) -> bool {
        let connection = {
            let state = self.state();
            state.has_job.then(|| state.connection.clone())
        };
        // Who reads from it notices when it is broken.
        connection.map(|connection| connection.send(word)).is_some()
    }

    /// Sends a piece of input, as soon as a job takes it, and waits until it was taken.
    pub(crate) fn input(&self, piece: &[u8]) {
        loop {
            let connection = {
                let mut state = self.wait_while(|state| !state.takes_input || state.is_sending);
                (state.is_sending, state.is_discarded) = (true, false);
                state.connection.clone()
            };
            let is_sent = connection.send_with(&RunInput::Stdin, piece, &[]).is_ok();
            if is_sent && !self.wait_while(|state| state.is_sending).is_discarded {
                return;
            }
            // It goes with the next one, if there is to be one.
            drop(self.wait_while(|state| Arc::ptr_eq(&state.connection, &connection)));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    fn wait_while(&self, is_early: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.state();
        self.changed.wait_while(&mut state, |state| is_early(state));
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn discarded_input_is_sent_to_the_next_connection() {
        let pair = || UnixStream::pair().map(|(a, b)| (Connection::new(a), Connection::new(b)));
        let [(first, old_home), (second, new_home)] = [(); 2].map(|()| pair().expect("sockets"));
        let next = |it: &Connection| it.receive::<RunInput>().expect("valid").expect("input").blob;
        let link = Link::new(first);
        link.has_job(true);
        std::thread::scope(|scope| {
            scope.spawn(|| [b"a", b"b"].map(|piece| link.input(piece)));
            assert_eq!(next(&old_home), b"a");
            link.lost();
            link.renew_and_repeat(second);
            link.has_job(true);
            for piece in [b"a", b"b"] {
                assert_eq!(next(&new_home), piece);
                link.input_taken();
            }
        });
    }
}
