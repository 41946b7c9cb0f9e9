//! Makes a Python project's commands run on the hosts' `python3`, with the packages in `vendor`.
//!
//! Pip writes the path of the Python that ran it into the first line of each script, and the hosts
//! seldom have that path. So a command starts such a script as `python3 vendor/bin/NAME`.

use std::{fs::File, io::Read as _, path::Path};

use regex_lite::Regex;

use super::{
    files::{mentions, read_code},
    project::Project,
};

/// Shell words after which a program's name follows.
const PREFIXES: [&str; 8] = ["do", "else", "env", "exec", "if", "then", "until", "while"];
/// The shell's other words, and programs that are not Python scripts, but may be missing from
/// this machine's system folders.
const NOT_SCRIPTS: &str = "cd done eval exit export fi for set source trap ulimit umask unset wait \
    nginx node npm npx pdm pipenv poetry redis-server uv uwsgi yarn";
/// Enough for both forms of the lines with which pip names its Python.
const HEAD_BYTES: u64 = 512;
/// Gives pip's scripts a first line that works on any host. Pip starts with `/bin/sh` if its
/// Python's path is long, or has spaces. Perl edits files in the same way on macOS and Linux.
const FIX_SCRIPTS: &str = r"perl -0777 -pi -e 's{\A#!(.*python.*|/bin/sh(?=\n...exec))}{#!/usr/bin/env python3}' vendor/bin/*";
/// With hashes, pip would refuse further packages.
const UV_EXPORT: &str = "uv export -q --no-dev --no-hashes -o requirements.txt && ";
/// A release's files get new timestamps, which would make ordinary bytecode stale.
const COMPILE: &str = "python3 -m compileall -q --invalidation-mode unchecked-hash vendor";

/// The commands of one project.
#[derive(Debug)]
pub(super) struct Commands<'a> {
    root: &'a Path,
    /// Whether a command may start a script through another program, which `convert` cannot change.
    has_indirect_start: bool,
}

impl<'a> Commands<'a> {
    pub(super) fn new(root: &'a Path) -> Self {
        Self { root, has_indirect_start: false }
    }

    /// Rewrites a shell command. Text in quotes stays as it is.
    pub(super) fn convert(&mut self, command: &str) -> String {
        // These launchers only choose an environment, and `vendor` replaces that.
        let launcher = Regex::new(r"\b(?:pdm|pipenv|poetry|uv) run +([a-z])").expect("it is valid");
        let command = &*launcher.replace_all(command, "$1");
        let token = Regex::new(r#"(?:[^\s;&|"']|"[^"]*"|'[^']*')+|[;&|]+"#).expect("it is valid");
        let changes_folder = token.find_iter(command).any(|word| word.as_str() == "cd");
        let vendor = if changes_folder { "\"$DEPLOYINATOR_ROOT\"/vendor" } else { "vendor" };
        let mut expects_program = true;
        let converted = token.replace_all(command, |found: &regex_lite::Captures<'_>| {
            let word = &found[0];
            let is_prefix = expects_program && (word.contains('=') || PREFIXES.contains(&word));
            let is_separator = word.starts_with([';', '&', '|']);
            let is_program = expects_program && !is_prefix && !is_separator;
            expects_program = is_prefix || is_separator;
            match word {
                // Debian has no `python`.
                "python" => "python3".to_owned(),
                _ if is_program && self.is_script(word) => format!("python3 {vendor}/bin/{word}"),
                _ => {
                    self.has_indirect_start |= if is_program {
                        !word.starts_with("python") && word != "cd"
                    } else {
                        self.is_required(word)
                    };
                    word.to_owned()
                }
            }
        });
        let converted = with_schedule_file(&converted);
        if changes_folder {
            format!("export PYTHONPATH=.:{vendor}; {converted}")
        } else {
            converted
        }
    }

    /// How to fill `vendor`. `extra_packages` is empty, or ends with a space.
    pub(super) fn build_note(&self, extra_packages: &str) -> String {
        let has = |file: &str| self.root.join(file).exists();
        let is_package = !has("requirements.txt") && has("pyproject.toml");
        // Uv does not build a project without a build system, and pip usually cannot.
        let needs_export = is_package
            && has("uv.lock")
            && !mentions(self.root, "pyproject.toml", "[build-system]");
        let export = if needs_export { UV_EXPORT } else { "" };
        let packages = if is_package && !needs_export { "." } else { "-r requirements.txt" };
        let fix =
            if self.has_indirect_start { format!("{FIX_SCRIPTS} && ") } else { String::new() };
        format!(
            "install your packages into the release, with the same Python version as on the hosts: \
             `{export}pip install --no-compile --target vendor {extra_packages}{packages} && {fix}{COMPILE}`"
        )
    }

    /// Whether pip installs `program` as a Python script. `init` usually runs before pip does, so
    /// any name counts that is not known to be something else.
    fn is_script(&self, program: &str) -> bool {
        let is_name = program.starts_with(|first: char| first.is_ascii_alphabetic())
            && program
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
        if !is_name || program.starts_with("python3") {
            return false;
        }
        starts_python(&self.root.join("vendor/bin").join(program)).unwrap_or_else(|| {
            let in_system = |folder: &str| starts_python(&Path::new(folder).join(program));
            !NOT_SCRIPTS.split(' ').any(|other| other == program)
                && !self.root.join(program).is_file()
                && ["/usr/bin", "/bin"].into_iter().find_map(in_system).unwrap_or(true)
        })
    }

    /// Whether `word` names a required package, as `gunicorn` does in `ddtrace-run gunicorn`.
    fn is_required(&self, word: &str) -> bool {
        let files = ["requirements.txt", "pyproject.toml"].map(|file| read_code(self.root, file));
        let separates = |letter: char| !letter.is_alphanumeric() && !"-_.".contains(letter);
        word.starts_with(char::is_alphabetic)
            && files.iter().flatten().any(|text| text.split(separates).any(|name| name == word))
    }
}

/// Gunicorn and Uvicorn trust only a proxy on loopback. Django then takes HTTPS for HTTP, and refuses
/// every form. Uvicorn also takes the visitor's address from a trusted proxy's `X-Forwarded-For`,
/// which a visitor can forge behind some balancers, so the user must decide for Uvicorn.
pub(super) fn trust_balancer(root: &Path, project: &mut Project) {
    let files = ["requirements.txt", "pyproject.toml", "Pipfile", "Procfile", "Dockerfile"];
    let mut texts = files.iter().filter_map(|file| Some(read_code(root, file)?.to_lowercase()));
    if texts.any(|text| text.contains("uvicorn") || text.contains("fastapi")) {
        project.notes.push(
            "Uvicorn takes HTTPS for HTTP until it trusts your balancer. With HTTPS from `deployinator setup`, \
             add `FORWARDED_ALLOW_IPS = \"*\"` under [environment]. Behind an ALB, give its subnets instead of *, \
             or visitors can forge their address"
                .into(),
        );
    } else {
        project.environment.push(("FORWARDED_ALLOW_IPS", "*".into()));
    }
}

/// Whether the file is a Python script. `None` if it cannot be read.
fn starts_python(file: &Path) -> Option<bool> {
    let mut head = Vec::new();
    File::open(file).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    let head = String::from_utf8_lossy(&head);
    Some(head.starts_with("#!") && head.lines().take(2).any(|line| line.contains("python")))
}

/// Celery's scheduler writes the times of its last runs into the working directory, which is
/// read-only. In the service's home, they also outlast a release.
fn with_schedule_file(command: &str) -> String {
    let mut words: Vec<&str> = command.split(' ').collect();
    let has_own =
        words.iter().any(|word| ["-s", "-S"].contains(word) || word.starts_with("--schedule"));
    let is_option_value =
        |index: usize| index > 0 && ["-A", "-Q", "-n"].contains(&words[index - 1]);
    let start = words.iter().position(|word| word.ends_with("celery")).unwrap_or(words.len());
    let beat = (start..words.len()).find(|index| {
        ["beat", "-B", "--beat"].contains(&words[*index]) && !is_option_value(*index)
    });
    if let Some(index) = beat.filter(|_| !has_own) {
        words.insert(index + 1, "--schedule=$HOME/celerybeat-schedule");
    }
    words.join(" ")
}
