//! Suggests our commands when a user types a command of another tool.

use clap::{
    CommandFactory as _,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::Arguments;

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
    (&["backup"], &["cluster backup", "data save"]),
    (&["restore"], &["data restore", "recover"]),
    (&["env", "environment", "vars"], &["secrets set", "secrets list"]),
    (&["domain", "domains", "site", "sites"], &["status", "setup"]),
    (&["release", "releases"], &["history"]),
    (&["job", "jobs", "cron"], &["status", "runs list"]),
];

/// Subcommands of similar meaning. Only those that the parent command has are suggested.
const SYNONYMS: &[&[&str]] = &[
    &["rm", "delete", "destroy", "remove", "unset", "lift", "uninstall"],
    &["ls", "list", "show", "get", "info", "status"],
    &["add", "create", "set", "edit"],
    &["cancel", "kill", "stop", "abort"],
    &["undo", "revert", "rollback"],
];

/// Adds suggestions to an unknown-command error. `words` are the program's arguments.
pub(crate) fn add_suggestions(mut error: clap::Error, words: &[String]) -> clap::Error {
    if let Some(tip) = tip(&error, words) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return error;
    }
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let root = Arguments::command();
    let parent =
        words.iter().take_while(|word| *word != typed).find_map(|word| root.find_subcommand(word));

    let typed = typed.to_lowercase();
    let mut ours: Vec<&str> = Vec::new();
    if let Some(parent) = parent {
        let similar = SYNONYMS.iter().find(|group| group.contains(&typed.as_str()));
        let names = parent.get_subcommands().map(clap::Command::get_name);
        ours.extend(names.filter(|name| similar.is_some_and(|group| group.contains(name))));
    } else if let Some((_, found)) =
        SUGGESTIONS.iter().find(|(theirs, _)| theirs.contains(&typed.as_str()))
    {
        ours.extend(*found);
    }
    if !ours.is_empty() {
        let ours = ours.iter().map(|verb| (*verb).to_owned()).collect();
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(ours));
    }
    error
}

/// For mistakes that no subcommand of the same parent corrects.
fn tip(error: &clap::Error, words: &[String]) -> Option<&'static str> {
    let has = |word| words.iter().any(|it| it == word);
    let typed = error
        .get(ContextKind::InvalidSubcommand)
        .or(error.get(ContextKind::InvalidArg))?
        .to_string();
    Some(match (error.kind(), typed.as_str()) {
        (ErrorKind::UnknownArgument, "--json") => "use `--output json`",
        (ErrorKind::InvalidSubcommand, "version") => {
            "use `--version`; for the agents' versions: `deployinator hosts list`"
        }
        (ErrorKind::InvalidSubcommand, "add" | "create") if has("hosts") => {
            "add a host with `deployinator setup USER@HOST`"
        }
        (ErrorKind::MissingRequiredArgument, _)
            if has("push") && !has("system") && !typed.contains("--") =>
        {
            "to deploy this folder: `deployinator push . --wait`"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn error_for(input: &str) -> String {
        let words: Vec<String> = input.split(' ').map(str::to_owned).collect();
        let input = ["deployinator"].into_iter().chain(input.split(' '));
        add_suggestions(Arguments::try_parse_from(input).expect_err("unknown subcommand"), &words)
            .to_string()
    }

    #[test]
    fn suggestions_belong_to_the_parent_command() {
        let error = error_for("--fleet prod secrets rm KEY");
        assert!(error.contains("'unset'") && !error.contains("uninstall"), "{error}");
        assert!(!error_for("policy rm").contains("remove"));
    }

    #[test]
    fn common_guesses_get_the_right_command() {
        for (typed, expected) in [
            ("push", "push . --wait"),
            ("push --wait", "push . --wait"),
            ("status --json", "--output json"),
            ("version", "--version"),
            ("env", "secrets set"),
            ("backup", "data save"),
            ("hosts add h2", "setup USER@HOST"),
        ] {
            assert!(error_for(typed).contains(expected), "{}", error_for(typed));
        }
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
