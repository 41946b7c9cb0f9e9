//! Reads the files of the tool that a team is leaving: Fly.io, Dokku, Kamal or Compose.
//!
//! Each reader removes from its file's [`Document`] the settings that it carries over. The notes
//! name every key that is left, and never quote its value, which may be a secret.

mod compose;
mod document;
mod dokku;
mod fly;
mod kamal;

use std::{fs, io::ErrorKind, path::Path};

use model::output::sanitize;

use self::document::Document;
use super::probe::HttpProbe;

type Parser = fn(&'static str, &str) -> Result<Document, document::SyntaxError>;
type Reader = fn(&mut Previous, &mut Document);

/// The first file with a health check or a port wins. Kamal's is last, because every new Rails
/// project has one.
const FILES: [(&str, Parser, Reader); 8] = [
    ("fly.toml", Document::from_toml, fly::read),
    ("app.json", Document::from_json, dokku::read_app),
    ("CHECKS", dokku::parse_checks, dokku::read_checks),
    ("config/deploy.yml", kamal::parse, kamal::read),
    ("compose.yaml", kamal::parse, compose::read),
    ("compose.yml", kamal::parse, compose::read),
    ("docker-compose.yaml", kamal::parse, compose::read),
    ("docker-compose.yml", kamal::parse, compose::read),
];
/// The tools' other files, by folder and prefix: further environments and formats, and hooks.
const UNREAD_FILES: [(&str, &str); 3] = [("", "fly."), ("config", "deploy."), (".kamal/hooks", "")];

const VARIABLES: &str =
    "put settings into [environment], and import secrets with `deployinator secrets import FILE`";
const PROCESSES: &str = "give each process a [service.NAME] table with its command";
const RELEASE_COMMAND: &str = "a command that runs once before each release belongs in migrate";

#[derive(Debug, Default)]
pub(super) struct Previous {
    /// Only a web service can take a port or a health check.
    has_web: bool,
    pub(super) probe: Option<HttpProbe>,
    /// The check that the tool makes if its file names none.
    pub(super) default_probe: Option<HttpProbe>,
    pub(super) port: Option<u16>,
    /// The path of each volume in the container, and the file that declares it.
    pub(super) volumes: Vec<(String, &'static str)>,
    /// Likewise, for volumes that may have code rather than data.
    pub(super) possible_volumes: Vec<(String, &'static str)>,
    pub(super) notes: Vec<String>,
}

impl Previous {
    pub(super) fn find(root: &Path, has_web: bool) -> Self {
        let mut previous = Self { has_web, ..Self::default() };
        for (file, parse, read) in FILES {
            let document = match ports::text::read_file(&root.join(file), ports::text::LIMIT_BYTES)
            {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => Err(error.to_string()),
                Ok(text) => parse(file, &text).map_err(|error| error.to_string()),
            };
            match document {
                Ok(mut document) => {
                    read(&mut previous, &mut document);
                    previous.notes.extend(document.into_notes());
                }
                Err(cause) => previous.notes.push(format!(
                    "could not read {file} ({cause}): copy its health check to probe, and its volumes to persistent"
                )),
            }
        }

        let unread = unread_files(root).join(", ");
        if !unread.is_empty() {
            previous.notes.push(format!("did not read {}", sanitize(&unread)));
        }
        previous
    }

    /// Takes the port at `pointer`, unless a service cannot listen on it.
    fn take_port(&mut self, document: &mut Document, pointer: &str) {
        let port = document.number(pointer).and_then(|port| u16::try_from(port).ok());
        let port = port.filter(|port| *port >= config::FIRST_UNPRIVILEGED_PORT);
        if self.has_web && port.is_some() && self.port.is_none_or(|known| Some(known) == port) {
            self.port = port;
            document.take(pointer);
        }
    }

    /// Takes the `path` and `timeout` of the check at `pointer`, if a probe can replace it, and
    /// there is none yet.
    fn take_check(&mut self, document: &mut Document, pointer: &str) -> Option<&mut HttpProbe> {
        let key = |name: &str| format!("{pointer}/{name}");
        let is_get =
            document.text(&key("method")).is_none_or(|name| name.eq_ignore_ascii_case("get"));
        let has_other_port = document
            .number(&key("port"))
            .zip(self.port)
            .is_some_and(|(its, ours)| its != u64::from(ours));
        if !self.has_web || self.probe.is_some() || !is_get || has_other_port {
            return None;
        }

        let path = document.text(&key("path")).filter(|path| !path.contains(kamal::ERB))?;
        let probe = HttpProbe::checked(path, document.duration(&key("timeout")))?;
        for name in ["path", "timeout", "method", "port", "type", "name", "description"] {
            document.take(&key(name));
        }
        self.notes.push(format!("the probe has the path of the health check in {}", document.file));
        Some(self.probe.insert(probe))
    }
}

fn unread_files(root: &Path) -> Vec<String> {
    let mut files = Vec::new();
    for (folder, prefix) in UNREAD_FILES {
        for entry in fs::read_dir(root.join(folder)).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(prefix) && !name.ends_with(".sample") {
                files.push(Path::new(folder).join(name).display().to_string());
            }
        }
    }
    files.retain(|file| FILES.iter().all(|(known, ..)| known != file));
    files.sort();
    files
}
