//! Reads the files of an Elixir project. It searches their text, because Elixir may not be
//! installed.

use std::path::Path;

use super::files::{mentions, read_code};

#[derive(Debug)]
pub(super) struct Mix {
    /// The name of the release, and of its program in `bin`.
    pub(super) release: Option<String>,
    /// The module with `migrate/0`, where `mix phx.gen.release` puts it.
    pub(super) migration_module: Option<String>,
    pub(super) uses_phoenix: bool,
    pub(super) uses_ecto: bool,
    /// Whether a file in `rel` configures distributed Erlang, which overrides the manifest's
    /// `RELEASE_DISTRIBUTION`.
    pub(super) is_distributed: bool,
}

impl Mix {
    pub(super) fn find(root: &Path) -> Option<Self> {
        let project = read_code(root, "mix.exs")?;
        let app = atom(&project, "app:").or_else(|| atom(&project, "@app"));
        let release =
            atom(&project, "default_release:").or_else(|| first_release(&project)).or(app);
        let migration_module = app.and_then(|app| {
            let module = read_code(root, &format!("lib/{app}/release.ex"))?;
            let name = name_at(after(&module, "defmodule").next()?)?;
            module.contains("def migrate").then(|| name.to_owned())
        });
        Some(Self {
            release: release.map(str::to_owned),
            migration_module,
            // An umbrella project has its dependencies only in the lock file.
            uses_phoenix: project.contains("{:phoenix,")
                || mentions(root, "mix.lock", "\"phoenix\":"),
            uses_ecto: project.contains("{:ecto_sql,")
                || mentions(root, "mix.lock", "\"ecto_sql\":"),
            is_distributed: mentions(root, "rel/env.sh.eex", "RELEASE_DISTRIBUTION=")
                || mentions(root, "rel/vm.args.eex", "-name")
                || mentions(root, "rel/vm.args.eex", "-sname"),
        })
    }
}

/// The text after each occurrence of `word`. `app:` does not match `otp_app:`.
fn after<'t>(text: &'t str, word: &'t str) -> impl Iterator<Item = &'t str> {
    text.match_indices(word)
        .filter(|(start, _)| !text[..*start].ends_with(is_in_name))
        .map(|(start, _)| text[start + word.len()..].trim_start())
}

/// The atom after `key`: `shop` in `app: :shop`.
fn atom<'t>(text: &'t str, key: &'t str) -> Option<&'t str> {
    after(text, key).find_map(|rest| name_at(rest.strip_prefix(':')?))
}

/// The first key of the list of releases, which is inline or in a function.
fn first_release(project: &str) -> Option<&str> {
    let starts = ["releases:", "releases do", "releases() do", "releases, do:", "releases(), do:"];
    starts.into_iter().flat_map(|start| after(project, start)).find_map(|rest| {
        let list = rest.strip_prefix('[')?.trim_start();
        name_at(list).or_else(|| name_at(list.strip_prefix("{:")?))
    })
}

fn name_at(text: &str) -> Option<&str> {
    text.split(|letter| !is_in_name(letter)).next().filter(|name| !name.is_empty())
}

fn is_in_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '_' | '.')
}
