//! Reads a Procfile.

use std::{io::ErrorKind, path::Path};

use model::{ServiceName, output::sanitize};

use super::project::WEB;

/// No-break spaces, which appear in text copied from a web page. A shell would treat them as part
/// of a word.
const NO_BREAK_SPACES: [char; 3] = ['\u{a0}', '\u{2007}', '\u{202f}'];

const MIGRATIONS: [&str; 7] = [
    "alembic upgrade",
    "db:migrate",
    "db:prepare",
    "db upgrade",
    "manage.py migrate",
    "artisan migrate",
    "migrate deploy",
];

/// Names and commands' last words that stand for a task or a console.
const ONE_OFFS: &str = "bash build console dbconsole irb migrate migration migrations rake repl \
    seed setup sh shell shell_plus test tests tinker";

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
                Some((name, command)) if is_one_off(name, command) => procfile.notes.push(format!(
                    "the Procfile's {name} is no service, because it ends: start it with `deployinator run -- COMMAND`, \
                     or put it into migrate to run it once for each release"
                )),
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
        if name == WEB && has_fixed_address(command) {
            self.notes.push(format!(
                "the Procfile's {name} has a fixed address or port: make it listen on 0.0.0.0 and $PORT, \
                 because a new release starts on a second port"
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

fn has_fixed_address(command: &str) -> bool {
    let fixed = r"(?:-b|--bind|--host|--listen)[ =](?:127\.0\.0\.1|localhost|\S*:\d+\b)|(?:-p|--port)[ =]\d+\b";
    regex_lite::Regex::new(fixed).expect("it is valid").is_match(command)
}

/// Whether a line is a task or a console. Heroku and Dokku start only `web` until they are asked
/// to, so such lines do no harm there.
fn is_one_off(name: &str, command: &str) -> bool {
    let is_listed = |word: &str| ONE_OFFS.split(' ').any(|listed| listed == word);
    let is_hook = ["pre", "post"].iter().any(|time| name.starts_with(time))
        && ["deploy", "release"].iter().any(|step| name.ends_with(step));
    // Only the last command of a chain has to keep running.
    let last = command.rsplit([';', '&', '|']).next().unwrap_or(command);
    let words: Vec<&str> = last.split_whitespace().collect();
    // The arguments of a worker name queues or an environment.
    let has_arguments = words.iter().any(|word| word.starts_with('-') || word.contains("work"));
    let ends = MIGRATIONS.iter().any(|migration| last.contains(migration))
        || words.iter().any(|word| ["collectstatic", "assets:precompile"].contains(word))
        || (!has_arguments && words.last().is_some_and(|word| is_listed(word)));
    name != WEB && (is_listed(name) || is_hook || ends)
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
