//! A host's notice about a service that was removed from its configuration, but still has files or
//! processes there. Notices are sent as plain text, so the agent formats them and the CLI parses
//! them with this module.

use crate::HostId;

/// The phrase that identifies such a notice. It must not change, because older agents send it too.
const MARKER: &str = ", which is not in its configuration";

/// Formats the notice. `pid` is a process of the service, if one is still running.
#[must_use]
pub fn text(service: &str, host: &HostId, pid: Option<u32>) -> String {
    let remove = format!("`deployinator remove {service} --host {host}`");
    match pid {
        Some(pid) => format!(
            "still runs service {service} (pid {pid}){MARKER}. To keep or drain it, add it \
             again and reload. To stop it at once and delete it: {remove}"
        ),
        None => format!("has files of service {service}{MARKER}. To delete them: {remove}"),
    }
}

/// The service that `notice` is about. `None` for any other notice.
#[must_use]
pub fn service(notice: &str) -> Option<&str> {
    let (subject, _) = notice.split_once(MARKER)?;
    subject.split(' ').skip_while(|word| *word != "service").nth(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_parsed_only_from_orphan_notices() {
        for pid in [None, Some(7)] {
            assert_eq!(service(&text("blog", &"h1".parse().unwrap(), pid)), Some("blog"));
        }
        assert_eq!(service("has yet to delete the removed service blog: it is unreachable"), None);
    }
}
