//! Suggests fixes for a release whose output shows an error that it would not have under Docker, or
//! on its developer's machine.

use std::collections::BTreeSet;

use config::{Definition, FIRST_UNPRIVILEGED_PORT};
use model::fleet::{Rollout, stored_reason::StoredReason};

const READ_ONLY_REMEDY: &str = "a release is read-only: if the program writes to a folder in it, list that folder in \
    deployinator.toml, under persistent for data, or under writable for temporary files";

/// Says what to change, if the rollout's release has failed for a known cause.
pub(super) fn remedy(rollout: &Rollout) -> Option<String> {
    let service = &rollout.service;
    let release = rollout.target.as_ref().filter(|_| !service.is_system())?;
    if !release.id.is_image() {
        // A program that listens has survived the error.
        let is_denied = rollout.failures.iter().any(|(_, failure)| {
            is_file_denied(&failure.tail.to_lowercase())
                && !StoredReason(&failure.reason).listens_elsewhere()
        });
        return is_denied.then(|| READ_ONLY_REMEDY.to_owned());
    }
    let is_container =
        Definition::of(release, service, &BTreeSet::new()).is_ok_and(|it| it.container);
    rollout.failures.iter().find_map(|(_, failure)| {
        let output = failure.tail.to_lowercase();
        let files = output
            .contains("read-only file system")
            .then(|| files_remedy(service.as_str(), is_container));
        let remedies: Vec<_> =
            port_remedy(&failure.reason, &output).into_iter().chain(files).collect();
        (!remedies.is_empty()).then(|| remedies.join(". Also, "))
    })
}

/// Advice for a "read-only file system" error. It suggests `persistent`, never `writable`, because
/// the output does not show whether the program was writing data that must be kept or only a cache.
fn files_remedy(service: &str, is_container: bool) -> String {
    if is_container {
        return "the host's files are read-only in an image, except for mounts with :rw: write to another folder, \
                and list it under persistent if it holds data"
            .to_owned();
    }
    format!(
        "the image's files are read-only: add container = {{}} to [service.{service}] in deployinator.toml, and list \
         each folder with data under persistent, because other changes are lost at each start"
    )
}

/// `output` is in lower case.
fn port_remedy(reason: &str, output: &str) -> Option<String> {
    let cause = if is_bind_denied(output) {
        format!("an image cannot listen on port 80, or any other below {FIRST_UNPRIVILEGED_PORT}")
    } else if output.lines().any(is_port_in_use) {
        return Some(
            "a port is in use, because images share the host's network: make the image listen on PORT, and use \
             Unix sockets between its own programs"
                .to_owned(),
        );
    } else if StoredReason(reason).listens_elsewhere() {
        "no port is mapped".to_owned()
    } else {
        return None;
    };
    Some(format!(
        "{cause}: make the image listen on PORT, the environment variable, at the address 0.0.0.0"
    ))
}

fn is_port_in_use(line: &str) -> bool {
    (line.contains("address already in use") || line.contains("address in use"))
        && !names_unix_socket(line)
}

/// Matches the messages of Node.js, Ruby, Python and SQLite. A plain "permission denied" may be a
/// database server's.
fn is_file_denied(output: &str) -> bool {
    let errors = ["eacces", "[errno 13]", "read-only file system", "unable to open database file"];
    errors.iter().any(|error| output.contains(error)) && !is_bind_denied(output)
}

fn is_bind_denied(output: &str) -> bool {
    let lines: Vec<&str> = output.lines().collect();
    lines.iter().enumerate().any(|(index, line)| {
        // Python prints the call above the error, and may underline it.
        let follows_bind =
            lines[index.saturating_sub(2)..index].iter().any(|it| it.contains(".bind("));
        let is_bind = follows_bind || has_word(line, &["bind", "bindexception", "listen"]);
        // The last two patterns match the messages of Gunicorn and Django.
        (is_bind && line.contains("permission denied") && !names_unix_socket(line))
            || (line.contains("can't connect to (") && line.contains(", 80)"))
            || line.contains("permission to access that port")
    })
}

fn names_unix_socket(line: &str) -> bool {
    has_word(line, &["unix", "sock"])
}

fn has_word(line: &str, words: &[&str]) -> bool {
    line.split(|it: char| !it.is_alphanumeric() && it != '_').any(|word| words.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_port_is_recognised() {
        for output in [
            "nginx: [emerg] bind() to 0.0.0.0:80 failed (13: Permission denied)",
            "(13)Permission denied: AH00072: make_sock: could not bind to address [::]:80",
            "Error: listen EACCES: permission denied 0.0.0.0:80",
            "    sock.bind(address)\n    ~~~~~~~~~^^^^^^^^^\nPermissionError: [Errno 13] Permission denied",
            "[Errno 13] error while attempting to bind on address ('0.0.0.0', 80): permission denied",
            "[ERROR] Can't connect to ('0.0.0.0', 80)",
            "Error: You don't have permission to access that port.",
            "listen tcp :80: bind: permission denied",
            "java.net.BindException: Permission denied",
        ] {
            let remedy = port_remedy("exited", &output.to_lowercase()).expect(output);
            assert!(remedy.contains("port 80") && remedy.contains("listen on PORT"), "{remedy}");
        }
    }

    #[test]
    fn denied_file_gets_no_port_advice() {
        for output in [
            "bind() to unix:/run/nginx failed (13: permission denied)",
            "error: listen eacces: permission denied /run/app.sock",
            "listen on 8080\nopen /app/bindings.js: permission denied",
        ] {
            assert_eq!(port_remedy("exited", output), None, "{output}");
        }
    }

    #[test]
    fn denied_file_is_told_from_other_denials() {
        for (output, expected) in [
            ("Error: EACCES: permission denied, mkdir 'var/db'", true),
            ("PermissionError: [Errno 13] Permission denied: 'staticfiles'", true),
            ("sqlite3.OperationalError: unable to open database file", true),
            ("Error: listen EACCES: permission denied 0.0.0.0:80", false),
            ("ERROR: permission denied for table orders", false),
        ] {
            assert_eq!(is_file_denied(&output.to_lowercase()), expected, "{output}");
        }
    }

    #[test]
    fn used_port_is_recognised() {
        let remedy =
            port_remedy("exited", "listen eaddrinuse: address already in use :::3000").unwrap();
        assert!(remedy.starts_with("a port is in use"), "{remedy}");
    }

    #[test]
    fn container_key_is_suggested_only_if_missing() {
        assert!(files_remedy("web", false).contains("container = {}"));
        assert!(!files_remedy("web", true).contains("container"));
    }
}
