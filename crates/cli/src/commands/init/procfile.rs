//! Reads a Procfile.

use std::{io::ErrorKind, path::Path};

use model::{ServiceName, output::sanitize};

/// No-break spaces, which appear in text copied from a web page. A shell would treat them as part
/// of a word.
const NO_BREAK_SPACES: [char; 3] = ['\u{a0}', '\u{2007}', '\u{202f}'];

const MIGRATIONS: [&str; 6] = [
    "db:migrate",
    "db:prepare",
    "db upgrade",
    "manage.py migrate",
    "artisan migrate",
    "migrate deploy",
];

#[derive(Debug, Default)]
pub(super) struct Procfile {
    /// The command that runs once for each release.
    pub(super) release: Option<String>,
    /// Names and commands.
    pub(super) processes: Vec<(String, String)>,
    pub(super) notes: Vec<String>,
}

impl Procfile {
    pub(super) fn find(root: &Path) -> Option<Self> {
        Some(match ports::text::read_file(&root.join("Procfile"), ports::text::LIMIT_BYTES) {
            Ok(text) => Self::parse(&text),
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(error) => {
                Self { notes: vec![format!("skipped the Procfile: {error}")], ..Self::default() }
            }
        })
    }

    pub(super) fn has(&self, process: &str) -> bool {
        self.processes.iter().any(|(name, _)| name == process)
    }

    fn parse(text: &str) -> Self {
        let mut procfile = Self::default();
        if text.contains(NO_BREAK_SPACES) {
            procfile.notes.push("read the Procfile's no-break spaces as ordinary spaces".into());
        }
        let text = text.replace(NO_BREAK_SPACES, " ");
        let lines = text.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let entry = line.split_once(':').map(|(name, command)| (name.trim(), command.trim()));
            match entry.filter(|(name, command)| {
                !command.is_empty()
                    && name.parse::<ServiceName>().is_ok_and(|name| !name.is_system())
            }) {
                Some(("release", command)) => procfile.release = Some(command.to_owned()),
                Some((name, command)) => procfile.add_process(name, command),
                None => procfile
                    .notes
                    .push(format!("skipped this line of the Procfile: {}", sanitize(line))),
            }
        }
        procfile
    }

    fn add_process(&mut self, name: &str, command: &str) {
        if MIGRATIONS.iter().any(|migration| command.contains(migration)) {
            self.notes.push(format!(
                "the Procfile's {name} migrates at each start, on every host: move that step to migrate"
            ));
        }
        if command.starts_with("redis-server") {
            self.notes.push(format!(
                "the Procfile's {name} starts a separate Redis on each of its hosts: give it only one"
            ));
        }
        let direct = without_thruster(command);
        if direct.is_some() {
            self.notes.push(format!(
                "left thrust out of the Procfile's {name}, because it listens on port 80 instead of PORT"
            ));
        }
        self.processes.retain(|(other, _)| other != name);
        self.processes.push((name.to_owned(), direct.unwrap_or_else(|| command.to_owned())));
    }
}

/// Removes the `thrust` wrapper (Thruster, Rails's HTTP proxy) from a command. `None` if there is
/// no such wrapper, or if the command sets Thruster's port.
fn without_thruster(command: &str) -> Option<String> {
    if command.contains("HTTP_PORT=") {
        return None;
    }
    let mut words: Vec<&str> = command.split(' ').collect();
    let (_, wrappers) = words.split_last()?;
    let position =
        wrappers.iter().position(|word| *word == "thrust" || word.ends_with("bin/thrust"))?;
    words.remove(position);
    Some(words.join(" "))
}
