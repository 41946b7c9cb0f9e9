//! Generates the command reference from the parser, and checks the examples.

use std::{collections::BTreeMap, env, fmt::Write as _, fs};

use clap::{Arg, Command, CommandFactory as _};

use super::suggested_commands::{PROGRAM, parse_error, root};
use crate::args::{
    Arguments,
    help::{GROUPS, examples},
};

const PAGE: &str = "docs/reference/commands.md";
/// An option that this many commands share is described only once.
const COMMON_OPTION_THRESHOLD: usize = 5;

/// Returns the commands under `command` that have no subcommands, each with its full name.
fn leaves<'a>(command: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
    if !command.has_subcommands() {
        return vec![(path.to_owned(), command)];
    }
    let children = command.get_subcommands().filter(|child| child.get_name() != "help");
    children
        .flat_map(|child| leaves(child, format!("{path} {}", child.get_name()).trim_start()))
        .collect()
}

fn own_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let arguments = command.get_arguments();
    arguments.filter(|it| !it.is_global_set() && !it.is_hide_set() && it.get_id() != "help")
}

/// Returns an argument's name and description, as the cells of a table.
fn cells(argument: &Arg) -> (String, String) {
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    let name =
        format!("`{}{argument}`", short.map(|short| format!("-{short}, ")).unwrap_or_default());
    let help = argument
        .get_long_help()
        .or(argument.get_help())
        .map(ToString::to_string)
        .unwrap_or_default();
    let mut help = help.trim_end_matches('.').replace('\n', " ");
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<String> =
            values.iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() && !argument.is_hide_possible_values_set() {
            let _ = write!(help, ". One of {}", values.join(", "));
        }
        if let Some(default) = argument.get_default_values().iter().find(|value| !value.is_empty())
        {
            let _ = write!(help, ". Default: `{}`", default.display());
        }
    }
    (name.replace('|', "\\|"), help.replace('|', "\\|"))
}

fn table(rows: impl IntoIterator<Item = (String, String)>) -> String {
    let rows: Vec<String> =
        rows.into_iter().map(|(name, help)| format!("| {name} | {help} |\n")).collect();
    if rows.is_empty() {
        String::new()
    } else {
        format!("\n| argument | meaning |\n|---|---|\n{}", rows.concat())
    }
}

fn section(path: &str, command: &Command, common: &[(String, String)]) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!("\n### {path}\n\n{about}.");
    if let Some(notes) = command.get_after_help() {
        let _ = write!(text, " {}", notes.to_string().replace('\n', " "));
    }
    for alias in command.get_all_aliases() {
        let _ = write!(text, " Alias: `{alias}`.");
    }
    text.push_str("\n\n```sh\n");
    for example in examples(path) {
        let _ = writeln!(text, "{PROGRAM}{example}");
    }
    text.push_str("```\n");
    let (shared, own): (Vec<_>, Vec<_>) =
        own_arguments(command).map(cells).partition(|it| common.contains(it));
    text.push_str(&table(own));
    if !shared.is_empty() {
        let names: Vec<String> = shared.into_iter().map(|(name, _)| name).collect();
        let _ = writeln!(text, "\n[Common options](#common-options): {}.", names.join(", "));
    }
    text
}

fn page() -> String {
    let mut root = Arguments::command();
    root.build();
    let mut uses: BTreeMap<(String, String), usize> = BTreeMap::new();
    for (_, command) in leaves(&root, "") {
        for option in own_arguments(command).filter(|it| !it.is_positional()) {
            *uses.entry(cells(option)).or_default() += 1;
        }
    }
    // If commands describe the same option differently, only its most frequent description counts
    // as common.
    let is_common = |(option, count): &(&(String, String), &usize)| {
        **count >= COMMON_OPTION_THRESHOLD
            && uses.iter().all(|(other, other_count)| {
                other == *option || other.0 != option.0 || other_count < *count
            })
    };
    let common: Vec<_> = uses.iter().filter(is_common).map(|(option, _)| option.clone()).collect();

    let mut text = "# Commands\n\n<!-- Generated from the parser: UPDATE_DOCS=1 cargo test -p cli command_reference -->\n\n\
                    The commands of `deployinator`. `--help` shows the same for one command.\n\n| task | commands |\n|---|---|\n"
        .to_owned();
    let anchor = |name: &str| {
        leaves(root.find_subcommand(name).expect("a command"), name)[0].0.replace(' ', "-")
    };
    for (heading, names) in GROUPS {
        let links: Vec<String> =
            names.iter().map(|name| format!("[{name}](#{})", anchor(name))).collect();
        let _ = writeln!(text, "| {heading} | {} |", links.join(", "));
    }
    let globals = root.get_arguments().filter(|it| it.is_global_set()).map(cells);
    let _ = write!(text, "\n## Global options\n\nEvery command accepts these.\n{}", table(globals));
    let _ = write!(
        text,
        "\n## Common options\n\nEach command lists those that it accepts.\n{}",
        table(common.clone())
    );
    for (heading, names) in GROUPS {
        let _ = write!(text, "\n## {heading}\n");
        for name in names {
            for (path, command) in leaves(root.find_subcommand(name).expect("a command"), name) {
                text.push_str(&section(&path, command, &common));
            }
        }
    }
    text
}

#[test]
fn every_command_has_an_example_that_parses() {
    for (path, _) in leaves(&Arguments::command(), "") {
        assert!(examples(&path).next().is_some(), "{path} has no example");
        for example in examples(&path) {
            assert_eq!(parse_error(&format!("{PROGRAM}{example}")), None);
        }
    }
}

#[test]
fn the_reference_is_current() {
    let file = root().join(PAGE);
    let page = page();
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&file, &page).expect("the page is written");
    }
    let is_current = fs::read_to_string(file).is_ok_and(|stored| stored == page);
    assert!(is_current, "{PAGE} is out of date: UPDATE_DOCS=1 cargo test -p cli command_reference");
}
