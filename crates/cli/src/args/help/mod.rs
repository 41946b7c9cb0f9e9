//! The layout of `--help`: commands grouped by task, examples, and the global options shown once.

mod examples;
mod short;

use std::fmt::Write as _;

use clap::{Args as _, Command, CommandFactory as _, builder::StyledStr};

pub(super) use self::examples::examples;
pub(crate) use self::short::short_parser;
use super::{Arguments, GlobalOptions};

/// Every top-level command, under the heading of its task.
pub(super) const GROUPS: [(&str, &[&str]); 8] = [
    ("Get started", &["setup", "init", "push", "status"]),
    ("Deploy", &["rollback", "restart", "secrets", "watch", "history", "pack", "sign"]),
    ("Inspect and debug", &["logs", "run", "runs", "events", "ui", "explain"]),
    (
        "Control rollouts",
        &[
            "policy",
            "pause",
            "resume",
            "abort",
            "approve",
            "gate",
            "freeze",
            "thaw",
            "quarantine",
            "locks",
        ],
    ),
    ("Change the database", &["migration", "contract", "schema"]),
    (
        "Maintain services and hosts",
        &["stop", "start", "remove", "data", "hosts", "system", "recover", "cluster"],
    ),
    ("Manage access", &["fleets", "whoami", "people", "ca", "ban"]),
    ("Shell integration", &["completions", "man"]),
];

const OVERVIEW: &str = "\
For a command's options and examples, add --help to it.
If something is wrong, start with `deployinator status`.

Terms:
  blocker     The reason why a rollout waits
  gate        An approval or a time window that a rollout must pass
  slot        Permission for one host to be out of service
  soak        The time a host must stay healthy after a change
  quarantine  Blocks a failed release from being deployed again
  voter       An agent that stores the cluster's state; a majority must be up

Exit codes:
  0    Success
  1    The rollout failed, was rolled back or was aborted
  2    The rollback failed too, and a host is out of service
  3    The rollout is halted or blocked, and needs action
  4    The rollout was superseded by a newer push
  5    The request was rejected, and nothing was changed
  64   Invalid usage
  69   No agent is reachable, or no majority of the voters
  75   Timed out waiting
  130  Interrupted";

const GLOBAL_OPTIONS_HINT: &str =
    "For global options (--fleet, --output, --yes), see `deployinator --help`.";

/// Returns the parser for a terminal.
pub(crate) fn parser(version: &'static str) -> Command {
    let root = with_examples(Arguments::command()).version(version);
    let template = overview_template(&root, version);
    // clap copies global options into every command's help. The template lists them instead.
    root.mut_args(|option| option.hide(true)).help_template(template).mut_subcommands(with_hint)
}

/// Adds the overview to the root command, and examples to all others.
pub(crate) fn with_examples(root: Command) -> Command {
    root.after_help(OVERVIEW).mut_subcommands(|command| add_examples(command, ""))
}

fn add_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    let header = command.get_styles().get_header();
    let mut text = StyledStr::new();
    let _ = write!(text, "{header}Examples:{header:#}");
    for example in examples(&path) {
        let _ = write!(text, "\n  deployinator {example}");
    }
    if let Some(notes) = command.get_after_help() {
        let _ = write!(text, "\n\n{notes}");
    }
    command.after_help(text).mut_subcommands(|command| add_examples(command, &path))
}

fn with_hint(command: Command) -> Command {
    let mut text = command.get_after_help().cloned().unwrap_or_default();
    let _ = write!(text, "\n\n{GLOBAL_OPTIONS_HINT}");
    command.after_help(text).mut_subcommands(with_hint)
}

fn overview_template(root: &Command, version: &'static str) -> StyledStr {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let mut text = StyledStr::from("{about}\n\n{usage-heading} deployinator [OPTIONS] <COMMAND>\n");
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for name in names {
            let about = root
                .find_subcommand(name)
                .and_then(Command::get_about)
                .cloned()
                .unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:<13}{literal:#}{about}");
        }
    }
    let options = GlobalOptions::augment_args(Command::new("deployinator").version(version))
        .help_template("{options}")
        .render_help();
    let options = options.ansi().to_string();
    let _ =
        write!(text, "\n{header}Global options:{header:#}\n{}{{after-help}}", options.trim_end());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help(input: &str) -> String {
        let argv = ["deployinator"].into_iter().chain(input.split(' '));
        parser("1.0.0")
            .try_get_matches_from(argv)
            .expect_err("the parser should return help")
            .to_string()
    }

    #[test]
    fn every_command_is_in_one_group() {
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        let root = Arguments::command();
        let mut all: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
        assert!(
            help("--help").contains("Get started:\n  setup        Install a fleet"),
            "{}",
            help("--help")
        );
    }

    #[test]
    fn only_the_overview_describes_the_global_options() {
        assert!(help("--help").contains("--agent-key <SHA256>"));
        for input in
            ["push --help", "push -h", "hosts --help", "hosts drain --help", "help hosts drain"]
        {
            let text = help(input);
            assert!(!text.contains("--agent-key") && text.contains("For global options"), "{text}");
            assert!(text.contains("Examples:\n  deployinator "), "{text}");
        }
    }
}
