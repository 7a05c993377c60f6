//! Names of Linux error numbers, for a crate that has no libc to ask.

use core::fmt;

pub(super) const EPERM: u16 = 1;
pub(super) const ENOENT: u16 = 2;
pub(super) const EAGAIN: u16 = 11;
pub(super) const ENOMEM: u16 = 12;
pub(super) const EACCES: u16 = 13;
pub(super) const EFAULT: u16 = 14;
pub(super) const EEXIST: u16 = 17;
pub(super) const ENOTDIR: u16 = 20;
pub(super) const EINVAL: u16 = 22;
pub(super) const ENFILE: u16 = 23;
pub(super) const EMFILE: u16 = 24;
pub(super) const ELOOP: u16 = 40;
pub(super) const ETIME: u16 = 62;
pub(super) const EADDRINUSE: u16 = 98;
pub(super) const ESTALE: u16 = 116;

/// The names of errors 1 to 133 on x86-64. A dash marks an unused number.
const NAMES: &str = "\
    EPERM ENOENT ESRCH EINTR EIO ENXIO E2BIG ENOEXEC EBADF ECHILD EAGAIN ENOMEM EACCES EFAULT \
    ENOTBLK EBUSY EEXIST EXDEV ENODEV ENOTDIR EISDIR EINVAL ENFILE EMFILE ENOTTY ETXTBSY EFBIG \
    ENOSPC ESPIPE EROFS EMLINK EPIPE EDOM ERANGE EDEADLK ENAMETOOLONG ENOLCK ENOSYS ENOTEMPTY \
    ELOOP - ENOMSG EIDRM ECHRNG EL2NSYNC EL3HLT EL3RST ELNRNG EUNATCH ENOCSI EL2HLT EBADE EBADR \
    EXFULL ENOANO EBADRQC EBADSLT - EBFONT ENOSTR ENODATA ETIME ENOSR ENONET ENOPKG EREMOTE \
    ENOLINK EADV ESRMNT ECOMM EPROTO EMULTIHOP EDOTDOT EBADMSG EOVERFLOW ENOTUNIQ EBADFD EREMCHG \
    ELIBACC ELIBBAD ELIBSCN ELIBMAX ELIBEXEC EILSEQ ERESTART ESTRPIPE EUSERS ENOTSOCK \
    EDESTADDRREQ EMSGSIZE EPROTOTYPE ENOPROTOOPT EPROTONOSUPPORT ESOCKTNOSUPPORT EOPNOTSUPP \
    EPFNOSUPPORT EAFNOSUPPORT EADDRINUSE EADDRNOTAVAIL ENETDOWN ENETUNREACH ENETRESET \
    ECONNABORTED ECONNRESET ENOBUFS EISCONN ENOTCONN ESHUTDOWN ETOOMANYREFS ETIMEDOUT \
    ECONNREFUSED EHOSTDOWN EHOSTUNREACH EALREADY EINPROGRESS ESTALE EUCLEAN ENOTNAM ENAVAIL \
    EISNAM EREMOTEIO EDQUOT ENOMEDIUM EMEDIUMTYPE ECANCELED ENOKEY EKEYEXPIRED EKEYREVOKED \
    EKEYREJECTED EOWNERDEAD ENOTRECOVERABLE ERFKILL EHWPOISON";

/// Prints a colon and the name of an error, or nothing for 0.
pub(super) struct Named(pub(super) u16);

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(index) = usize::from(self.0).checked_sub(1) else { return Ok(()) };
        match NAMES.split(' ').nth(index).filter(|name| *name != "-") {
            Some(name) => write!(f, ": {name}"),
            None => write!(f, ": error {}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn names_line_up_with_their_numbers() {
        let known = [(1, "EPERM"), (ELOOP, "ELOOP"), (41, "error 41"), (ETIME, "ETIME")];
        for (number, name) in known.into_iter().chain([(ESTALE, "ESTALE"), (133, "EHWPOISON")]) {
            assert_eq!(Named(number).to_string().strip_prefix(": "), Some(name));
        }
    }
}
