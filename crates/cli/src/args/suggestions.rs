//! Suggests our commands when a user types a command of another tool.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Commands of other tools, and our closest equivalents. An exact equivalent is an alias instead.
const SUGGESTIONS: &[(&[&str], &[&str])] = &[
    (
        &["ls", "list", "ps", "info", "show", "get", "services", "state", "health"],
        &["status", "hosts list"],
    ),
    (&["undo", "revert", "back", "downgrade"], &["rollback"]),
    (&["reboot", "switch"], &["system reboot", "system push"]),
    (&["cancel", "kill", "reject"], &["abort", "pause"]),
    (&["delete", "destroy", "rm", "uninstall"], &["remove", "hosts uninstall"]),
    (&["down", "drain", "maintenance"], &["stop", "hosts drain"]),
    (&["up", "continue", "unpause", "retry"], &["resume", "start", "restart"]),
    (&["hold", "wait"], &["pause", "freeze", "watch"]),
    (&["promote", "override"], &["approve", "gate open"]),
    (&["gates", "alarms"], &["status", "policy show"]),
    (&["follow", "tail"], &["watch", "logs -f"]),
    (&["exec", "ssh", "console", "shell"], &["run"]),
    (&["unlock", "lock"], &["locks list", "locks break"]),
    (&["host", "nodes", "node", "agents", "members"], &["hosts list", "cluster show"]),
    (&["migrate", "migrations"], &["migration show"]),
    (&["config", "settings", "set"], &["policy show", "policy set"]),
    (&["backup", "restore"], &["cluster backup", "recover", "cluster recover"]),
];

/// Adds suggestions to an unknown-command error.
pub(crate) fn add_suggestions(mut error: clap::Error) -> clap::Error {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let typed = typed.to_lowercase();
    let found = SUGGESTIONS.iter().find(|(theirs, _)| theirs.contains(&typed.as_str()));
    if let Some((_, ours)) = found {
        let ours = ours.iter().map(|verb| (*verb).to_owned()).collect();
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(ours));
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Arguments;

    fn error_for(input: &str) -> String {
        let input = ["deployinator"].into_iter().chain(input.split(' '));
        add_suggestions(Arguments::try_parse_from(input).expect_err("unknown subcommand"))
            .to_string()
    }

    #[test]
    fn other_tools_commands_get_suggestions() {
        assert!(error_for("ls").contains("'status', 'hosts list'"), "{}", error_for("ls"));
        assert!(error_for("undo web").contains("'rollback'"), "{}", error_for("undo web"));
        assert!(
            error_for("statsu").contains("'status'"),
            "typos still get a suggestion: {}",
            error_for("statsu")
        );
    }

    #[test]
    fn suggestions_match_existing_commands() {
        for (theirs, ours) in SUGGESTIONS {
            for verb in *ours {
                let input = ["deployinator"].into_iter().chain(verb.split(' '));
                if let Err(error) = Arguments::try_parse_from(input) {
                    assert!(
                        error.kind() != ErrorKind::InvalidSubcommand
                            && error.kind() != ErrorKind::UnknownArgument,
                        "{verb}: {error}"
                    );
                }
            }
            for verb in *theirs {
                let error = Arguments::try_parse_from(["deployinator", verb])
                    .expect_err("unknown subcommand");
                assert_eq!(error.kind(), ErrorKind::InvalidSubcommand, "{verb}");
            }
        }
    }
}
