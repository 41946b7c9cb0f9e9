//! The layout of `-h`: the daily commands and options, on one screen.

use clap::{Arg, Command, CommandFactory as _};

use super::examples;
use crate::args::Arguments;

const DAILY_COMMANDS: &str =
    "push status logs history rollback restart run secrets watch ui init setup";

/// Each command's first options. If it has more than [`FEW_OPTIONS`], only these remain.
const DAILY_OPTIONS: &[(&str, &str)] = &[
    ("push", "wait service downtime dry-run"),
    ("status", "follow check all"),
    ("logs", "follow since grep tail host migration"),
    ("rollback", "wait to from urgent dry-run"),
    ("restart", "wait reason"),
    ("run", "job host detach"),
    ("watch", "until release timeout"),
    ("setup", "domain install service file"),
    ("recover", "lost from replace-ca keep dry-run"),
    ("remove", "host delete-data dry-run"),
    ("cluster backup", "folder secrets live to"),
    ("cluster recover", "lost from adopt dry-run"),
    ("data save", "to live host"),
    ("data restore", "from empty host"),
    ("people add", "role key service"),
    ("schema set", "backup undo service"),
];
/// The first options of any other command.
const COMMON_OPTIONS: &str =
    "wait follow to stage host service delete-data migration if-needed dry-run";
const FEW_OPTIONS: usize = 5;

/// Returns a parser whose help is short. It accepts the same arguments as the full one.
pub(crate) fn short_parser() -> Command {
    Arguments::command()
        .disable_help_subcommand(true)
        .mut_args(|option| option.hide(true))
        .mut_subcommands(|command| {
            let place = DAILY_COMMANDS.split(' ').position(|name| name == command.get_name());
            shorten(command, "").hide(place.is_none()).display_order(place.unwrap_or_default())
        })
        .after_help("For all commands and options, see `deployinator --help`.")
}

fn shorten(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    let mut footer = "For all options and examples, use --help.".to_owned();
    if let Some(example) = examples(&path).next().filter(|_| !command.has_subcommands()) {
        footer = format!("Example: deployinator {example}\n{footer}");
    }

    let options = command.get_arguments().filter(|it| !it.is_positional() && !it.is_hide_set());
    let has_many = options.count() > FEW_OPTIONS;
    let daily =
        DAILY_OPTIONS.iter().find(|(name, _)| *name == path).map_or(COMMON_OPTIONS, |it| it.1);
    command
        .after_help(footer)
        .mut_args(|argument| shorten_argument(argument, daily, has_many))
        .mut_subcommands(|command| shorten(command, &path))
}

fn shorten_argument(argument: Arg, daily: &str, has_many: bool) -> Arg {
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let argument = argument.help(help.split(". ").next().unwrap_or_default().to_owned());
    let Some(name) = argument.get_long() else { return argument };

    match daily.split(' ').position(|daily| daily == name) {
        Some(place) => argument.display_order(place),
        None if has_many && !argument.is_required_set() => argument.hide(true),
        None => argument.display_order(usize::from(u8::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_its_daily_options() {
        let root = short_parser();
        for (path, options) in DAILY_OPTIONS {
            let command = path.split(' ').fold(&root, |it, name| it.find_subcommand(name).unwrap());
            for option in options.split(' ') {
                assert!(
                    command.get_arguments().any(|it| it.get_long() == Some(option)),
                    "{path} --{option}"
                );
            }
        }
    }

    #[test]
    fn every_short_help_fits_on_a_screen() {
        let mut root = short_parser().term_width(80);
        root.build();
        let mut pending = vec![root];
        let mut too_long = String::new();
        while let Some(mut command) = pending.pop() {
            let help = command.render_help().to_string();
            if help.lines().count() > 24 {
                too_long += &help;
            }
            pending.extend(command.get_subcommands().cloned());
        }
        assert!(too_long.is_empty(), "{too_long}");
    }
}
