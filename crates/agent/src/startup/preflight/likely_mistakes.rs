//! Settings that are valid but almost certainly unintended.

use config::Settings;

/// The targets that `agent.log` may name without a level: the crates that log, and their aliases.
const LOG_TARGETS: [&str; 21] = [
    "agent",
    "api",
    "aws",
    "channel",
    "directory",
    "dirstore",
    "h2",
    "host",
    "hyper",
    "nixstore",
    "oidc",
    "openraft",
    "probe",
    "program",
    "raft",
    "rustls",
    "subprocess",
    "supervisor",
    "tls",
    "tonic",
    "web",
];

pub(super) fn warnings(settings: &Settings) -> Vec<String> {
    let levels = config::unknown_levels(&settings.agent.log, &LOG_TARGETS).into_iter();
    let mut warnings: Vec<String> = levels
        .map(|word| {
            format!(
                "agent.log: {word:?} is not a log level: use error, warn, info, debug, trace or off"
            )
        })
        .collect();
    for (name, service) in &settings.services {
        for file in &service.programs.environment_files {
            let text = ports::text::read_file(&file.path, ports::text::LIMIT_BYTES);
            let problems = environment_file(&text.unwrap_or_default()).into_iter();
            warnings.extend(
                problems.map(|text| format!("service {name}: {}{text}", file.path.display())),
            );
        }
    }
    warnings
}

/// Warns of lines that mean something else in a systemd environment file than in a `.env` file. The
/// warnings contain no values, which may be secrets.
fn environment_file(text: &str) -> Vec<String> {
    let comment = |(line, name)| {
        format!(
            ", line {line}: the # and the text after it are part of the value of {name}; put the comment on its own line, or quote the value"
        )
    };
    supervisor::environment::trailing_comments(text).into_iter().map(comment).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trailing_comment_is_reported_without_the_value() {
        let text = "# A=b # c\nURL=postgres://secret  # checked\nCOLOUR=#fff\nQUOTED='a # b'\nEMPTY= # b\n";
        let problems = environment_file(text);
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(
            problems[0].starts_with(", line 2: ")
                && problems[0].contains("URL")
                && !problems[0].contains("secret")
        );
        assert!(problems[1].starts_with(", line 5: "), "{problems:?}");
        assert_eq!(environment_file("A=\"a\" # b"), [""; 0], "this line is an error, not a value");
    }
}
