//! Reads the few facts that `init` needs from a Dockerfile.

use std::{collections::BTreeMap, path::Path};

use config::FIRST_UNPRIVILEGED_PORT;
use model::output::sanitize;

use super::{
    files::{read, read_code},
    healthcheck::HealthCheck,
};

/// Where projects keep the script of their entry point.
const SCRIPT_FOLDERS: [&str; 4] = ["", "bin/", "docker/", "scripts/"];
/// The last word of an entry point that runs its arguments, as in `bundle exec`.
const WRAPPERS: [&str; 6] = ["tini", "dumb-init", "env", "exec", "run", "docker-entrypoint.sh"];

/// The last stage of a Dockerfile.
#[derive(Debug, Clone, Default)]
pub(super) struct Dockerfile {
    pub(super) name: &'static str,
    pub(super) ports: Vec<u16>,
    pub(super) volumes: Vec<String>,
    /// The last `WORKDIR`, if it is a literal, absolute path.
    pub(super) working_directory: Option<String>,
    pub(super) health_check: Option<HealthCheck>,
    /// The words of `ENTRYPOINT`, unless it has the shell form.
    pub(super) entry_point: Vec<String>,
    /// Whether the stage has `CMD` or `ENTRYPOINT`.
    pub(super) has_command: bool,
    /// Whether the command starts Thruster, Rails's HTTP proxy, on its default port 80, regardless
    /// of `EXPOSE`.
    pub(super) starts_thruster: bool,
    /// Whether the stage copies `deployinator.toml` or the whole project.
    pub(super) copies_manifest: bool,
}

impl Dockerfile {
    pub(super) fn find(root: &Path) -> Option<Self> {
        ["Dockerfile", "Containerfile"]
            .into_iter()
            .find_map(|name| Some(Self::parse(name, &read(root, name)?)))
    }

    /// The unprivileged exposed port that the health check uses, or else the first unprivileged
    /// one.
    pub(super) fn port(&self) -> Option<u16> {
        let mut usable = self.ports.iter().copied().filter(|port| *port >= FIRST_UNPRIVILEGED_PORT);
        let is_checked = |port: &u16| {
            self.health_check.as_ref().is_some_and(|it| it.path(Some(*port)).is_some())
        };
        usable.clone().find(is_checked).or_else(|| usable.next())
    }

    /// The first exposed port, if all are privileged.
    pub(super) fn low_port(&self) -> Option<u16> {
        self.ports.first().copied().filter(|_| self.port().is_none())
    }

    /// The entry point, unless it is known to run its arguments as a command.
    pub(super) fn doubtful_entry_point(&self, root: &Path) -> Option<String> {
        let runs_arguments = |word: &String| {
            let name = word.rsplit('/').next().unwrap_or(word);
            let mut places = SCRIPT_FOLDERS.iter().map(|folder| format!("{folder}{name}"));
            let script = places.find_map(|path| read_code(root, &path));
            match script {
                Some(script) => {
                    ["$@", "$*", "${@", "ARGV", "argv"].iter().any(|it| script.contains(it))
                }
                None => WRAPPERS.contains(&name),
            }
        };
        let last = self.entry_point.iter().rfind(|word| !word.starts_with('-'))?;
        (!runs_arguments(last)).then(|| sanitize(&self.entry_point.join(" ")).into_owned())
    }

    fn parse(name: &'static str, text: &str) -> Self {
        let mut stages: Vec<(Option<&str>, Self)> = Vec::new();
        let text = text.replace("\r\n", "\n").replace("\\\n", " ");
        let mut variables = BTreeMap::new();
        for line in text.lines() {
            let (flags, words): (Vec<&str>, Vec<&str>) =
                line.split_whitespace().partition(|word| word.starts_with("--"));
            let Some((instruction, words)) = words.split_first() else { continue };
            let stage = |wanted: &str| {
                stages.iter().find(|(name, _)| *name == Some(wanted)).map(|(_, it)| it.clone())
            };
            let source = flags.iter().find_map(|flag| flag.strip_prefix("--from=")).map(stage);
            if instruction.eq_ignore_ascii_case("FROM") {
                let base = words.first().and_then(|base| stage(base)).unwrap_or_default();
                stages.push((words.get(2).copied(), base));
            }
            let Some((_, current)) = stages.last_mut() else { continue };
            match (instruction.to_ascii_uppercase().as_str(), words) {
                ("ARG" | "ENV", [name, value]) if !name.contains('=') => {
                    variables.insert(*name, expand(&variables, value));
                }
                ("ARG" | "ENV", _) => {
                    for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
                        variables.insert(name, expand(&variables, value));
                    }
                }
                ("EXPOSE", _) => current.ports.extend(words.iter().filter_map(|it| {
                    expand(&variables, it.trim_end_matches("/tcp")).parse::<u16>().ok()
                })),
                ("VOLUME", _) => {
                    let paths = words.iter().flat_map(|word| word.split(['[', ']', '"', ',']));
                    let paths = paths.map(|path| expand(&variables, path).trim_end_matches('/'));
                    current
                        .volumes
                        .extend(paths.filter(|path| path.starts_with('/')).map(str::to_owned));
                }
                ("WORKDIR", [folder]) => {
                    let folder = expand(&variables, folder);
                    let is_known = folder.starts_with('/') && !folder.contains('$');
                    current.working_directory = is_known.then(|| folder.to_owned());
                }
                ("HEALTHCHECK", _) => current.health_check = HealthCheck::parse(line),
                ("CMD" | "ENTRYPOINT", _) => {
                    if instruction.eq_ignore_ascii_case("ENTRYPOINT") {
                        let list = serde_json::from_str(&line.trim_start()[instruction.len()..]);
                        current.entry_point = list.unwrap_or_default();
                    }
                    current.has_command = true;
                    current.starts_thruster =
                        line.split([' ', '"', '/']).any(|word| word == "thrust")
                            && !text.contains("HTTP_PORT");
                }
                ("COPY" | "ADD", [from @ .., to]) => {
                    current.copies_manifest |= match source {
                        // A copy to the same path, as in `COPY --from=build /app /app`, usually
                        // includes the whole application, and so the
                        // earlier stage's manifest.
                        Some(earlier) => {
                            earlier.is_some_and(|it| it.copies_manifest) && from == [*to]
                        }
                        None => from.iter().any(|from| [".", "./", manifest::FILE].contains(from)),
                    };
                }
                _ => (),
            }
        }
        Self { name, ..stages.pop().unwrap_or_default().1 }
    }
}

/// Expands `word` if it is exactly `$NAME` or `${NAME}`, and that variable is known.
fn expand<'a>(variables: &BTreeMap<&str, &'a str>, word: &'a str) -> &'a str {
    let word = word.trim_matches('"');
    let name = word.strip_prefix('$').map(|name| name.trim_matches(['{', '}']));
    name.and_then(|name| variables.get(name).copied()).unwrap_or(word)
}
