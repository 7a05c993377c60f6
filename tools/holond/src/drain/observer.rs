//! The receiver of a drain's progress, which can also end the drain.

use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::{ApiError, Code};
use std::time::Duration;

/// An error from any method ends the drain. The cordon stays.
pub(super) trait Observer: Sync {
    fn say(&self, reply: Reply) -> Result<(), ApiError>;

    fn pause(&self, time: Duration) -> Result<(), ApiError> {
        std::thread::sleep(time);
        Ok(())
    }

    fn progress(&self, line: String) -> Result<(), ApiError> {
        self.say(Reply::Progress { line })
    }
}

/// For a drain that nobody watches.
pub(super) struct Nobody;

impl Observer for Nobody {
    fn say(&self, _: Reply) -> Result<(), ApiError> {
        Ok(())
    }
}

/// For a drain that may outlast its client, and reports to the daemon's log.
pub(super) struct Journal;

impl Observer for Journal {
    fn say(&self, reply: Reply) -> Result<(), ApiError> {
        if let Reply::Progress { line } = reply {
            log::info!("{line}");
        }
        Ok(())
    }
}

/// For the drain of a shutdown, whose client continues without the daemon if it disconnects.
impl Observer for Connection {
    fn say(&self, reply: Reply) -> Result<(), ApiError> {
        self.send(&reply).map_err(|_| {
            ApiError::new(
                Code::Cancelled,
                "the drain was interrupted",
                "the client has disconnected",
            )
        })
    }
}
