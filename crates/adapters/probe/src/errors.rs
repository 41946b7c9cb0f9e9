//! Error formatting and classification for all kinds of probe.

use std::io;

pub(crate) use subprocess::process::format_timeout;

/// Describes an error by its kind if possible, because the OS message only adds the error number.
pub(crate) fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::Other => error.to_string(),
        kind => {
            let kind = kind.to_string();
            if kind.contains("uncategorized") { error.to_string() } else { kind }
        }
    }
}

/// Whether the probing host has run out of file descriptors, memory or local ports.
pub(crate) fn is_resource_exhaustion(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let exhaustion_codes =
        [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS, Errno::ADDRNOTAVAIL];
    error
        .raw_os_error()
        .is_some_and(|error| exhaustion_codes.contains(&Errno::from_raw_os_error(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_exhaustion_excludes_network_errors() {
        use rustix::io::Errno;
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS, Errno::ADDRNOTAVAIL]
        {
            assert!(is_resource_exhaustion(&errno.into()), "{errno}");
        }
        for errno in [Errno::CONNREFUSED, Errno::CONNRESET, Errno::TIMEDOUT, Errno::HOSTUNREACH] {
            assert!(!is_resource_exhaustion(&errno.into()), "{errno}");
        }
    }
}
