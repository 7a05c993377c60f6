//! The kernel's error numbers.

use core::fmt;

/// A positive error number, 1 to 4095.
///
/// # Invariants
/// The number is within that range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Errno(u16);

/// The result of a kernel call.
pub type Result<T = ()> = core::result::Result<T, Errno>;

macro_rules! numbers {
    ($($name:ident = $value:literal, $doc:literal;)*) => {
        impl Errno {
            $(#[doc = $doc] pub const $name: Self = Self($value);)*
        }

        fn name_of(errno: Errno) -> Option<&'static str> {
            match errno {
                $(Errno::$name => Some(stringify!($name)),)*
                _ => None,
            }
        }
    };
}

numbers! {
    EPERM = 1, "The operation is not permitted.";
    ENOENT = 2, "No such file or entry.";
    ESRCH = 3, "No such process.";
    EINTR = 4, "Interrupted by a signal.";
    EIO = 5, "Input or output failed.";
    E2BIG = 7, "An argument is too large.";
    ENOEXEC = 8, "Unknown executable format.";
    EBADF = 9, "No such open file.";
    ECHILD = 10, "No such child.";
    EAGAIN = 11, "The operation would block.";
    ENOMEM = 12, "No memory.";
    EACCES = 13, "No permission.";
    EFAULT = 14, "A bad address.";
    EBUSY = 16, "In use.";
    EEXIST = 17, "The object already exists.";
    EXDEV = 18, "The files are on different file systems.";
    ENODEV = 19, "No such device.";
    EINVAL = 22, "A bad argument.";
    ENFILE = 23, "Too many files are open.";
    ENOTTY = 25, "No such ioctl.";
    ENOSPC = 28, "No space is left.";
    ESPIPE = 29, "The file has no position.";
    EPIPE = 32, "The reading end is closed.";
    ERANGE = 34, "Out of range.";
    ENAMETOOLONG = 36, "A name is too long.";
    ENOLCK = 37, "No more locks.";
    ENOSYS = 38, "Not implemented.";
    EXFULL = 54, "A pool has reached its limit.";
    ETIME = 62, "A timer expired, or a clock is wrong.";
    EPROTO = 71, "A peer broke the protocol.";
    EOVERFLOW = 75, "A value is too large for its type.";
    EMSGSIZE = 90, "A message is too long.";
    EREMOTE = 66, "The object is on another node.";
    EOPNOTSUPP = 95, "Not supported.";
    EADDRINUSE = 98, "Another socket has the address.";
    ECONNRESET = 104, "The connection is lost.";
    ENOBUFS = 105, "No buffer space is available.";
    ENOTCONN = 107, "Not connected.";
    ESHUTDOWN = 108, "Shut down already.";
    ETIMEDOUT = 110, "The operation timed out.";
    EHOSTDOWN = 112, "The node is down.";
    EHOSTUNREACH = 113, "No route to the node.";
    EINPROGRESS = 115, "The connection is still being made.";
    ESTALE = 116, "The handle is stale.";
    ECANCELED = 125, "The operation has been aborted.";
    ERESTARTSYS = 512, "Restart the call unless a signal handler lacks `SA_RESTART`.";
    ERESTARTNOINTR = 513, "Restart the call in any case.";
}

impl Errno {
    /// Converts a C return value, which is an error if it is negative.
    pub fn check(code: i32) -> Result<u32> {
        u32::try_from(code).map_err(|_| Self::from_code(i64::from(code)))
    }

    /// Like [`Self::check`], for a 64-bit length.
    pub fn check_len(code: i64) -> Result<usize> {
        usize::try_from(code).map_err(|_| Self::from_code(code))
    }

    /// Converts a negative error code. A code that is out of range becomes `EIO`.
    pub fn from_code(code: i64) -> Self {
        match u16::try_from(code.unsigned_abs()) {
            Ok(number @ 1..=4095) => Self(number),
            _ => Self::EIO,
        }
    }

    /// The negative number that C expects.
    pub const fn code(self) -> i32 {
        -(self.0 as i32)
    }
}

impl fmt::Debug for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match name_of(*self) {
            Some(name) => f.write_str(name),
            None => write!(f, "errno {}", self.0),
        }
    }
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl From<rust_alloc::collections::TryReserveError> for Errno {
    fn from(_: rust_alloc::collections::TryReserveError) -> Self {
        Self::ENOMEM
    }
}

/// Converts a result to 0 or a negative errno, for C.
pub(crate) fn to_code(result: Result) -> i32 {
    result.map_or_else(Errno::code, |()| 0)
}
