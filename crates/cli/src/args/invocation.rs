//! Properties of a command line that apply alike to all commands.

use std::time::Duration;

use api::Patience;
use clap::ArgMatches;

use super::Until;

/// The commands and subcommands whose result is their output.
const QUERIES: [&str; 12] = [
    "completions",
    "events",
    "explain",
    "history",
    "list",
    "locks",
    "logs",
    "pack",
    "requests",
    "show",
    "status",
    "whoami",
];

/// The innermost subcommand.
pub(crate) struct Invocation<'a> {
    name: &'a str,
    matches: &'a ArgMatches,
}

impl<'a> Invocation<'a> {
    pub(crate) fn new(matches: &'a ArgMatches) -> Self {
        let mut invocation = Self { name: "", matches };
        while let Some((name, matches)) = invocation.matches.subcommand() {
            invocation = Self { name, matches };
        }
        invocation
    }

    /// Whether the command has failed if its output is lost.
    pub(crate) fn prints_result(&self) -> bool {
        QUERIES.contains(&self.name) || self.has_flag("dry_run") || self.has_flag("schema")
    }

    pub(crate) fn patience(&self) -> Patience {
        let waits = self.has_flag("wait")
            || self.has_flag("witness")
            || self.value::<Until>("until").is_some();
        // The stream of `watch` waits by itself.
        if !waits || self.name == "watch" {
            return Patience::Election;
        }
        self.value::<Duration>("timeout").map_or(Patience::Outage, Patience::Timeout)
    }

    fn has_flag(&self, id: &str) -> bool {
        self.value(id) == Some(true)
    }

    /// `None` also if the command has no such argument.
    fn value<T: Copy + Send + Sync + 'static>(&self, id: &str) -> Option<T> {
        self.matches.try_get_one(id).ok().flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_found_at_any_depth() {
        let timeout = Patience::Timeout(Duration::from_secs(90));
        for (command, patience, prints_result) in [
            ("rollback --wait --timeout 90s", timeout, false),
            ("hosts drain h1 --wait --timeout 90s", timeout, false),
            ("secrets set KEY --wait", Patience::Outage, false),
            ("push . --until canary", Patience::Outage, false),
            ("push . --dry-run", Patience::Election, true),
            ("policy show", Patience::Election, true),
            ("init --schema", Patience::Election, true),
            ("thaw", Patience::Election, false),
        ] {
            let words = ["deployinator"].into_iter().chain(command.split(' '));
            let matches = crate::args::parser("").try_get_matches_from(words).unwrap();
            let invocation = Invocation::new(&matches);
            assert_eq!(invocation.patience(), patience, "{command}");
            assert_eq!(invocation.prints_result(), prints_result, "{command}");
        }
    }
}
