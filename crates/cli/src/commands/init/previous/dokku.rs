//! Reads Dokku's `app.json`, and the `CHECKS` file that it replaced. Neither declares volumes.

use serde_json::{Map, Value, json};

use super::{Document, Previous, RELEASE_COMMAND, VARIABLES, document::SyntaxError};

pub(super) fn read_app(previous: &mut Previous, document: &mut Document) {
    for check in document.items("/healthchecks/web") {
        take_check(previous, document, &check);
    }
    if document.get("/healthchecks").is_some() || document.get("/scripts/dokku").is_some() {
        document.notes.push(
            "Dokku keeps volumes and variables on its server: list them with `dokku storage:list APP` and `dokku config:keys APP`"
                .into(),
        );
    }
    document.advise("/healthchecks/web", "a service has one probe, which checks only the status");
    document.advise("/cron", "give each task a [job.NAME] table with its command and schedule");
    document.advise("/scripts/dokku", RELEASE_COMMAND);
    document.advise("/env", VARIABLES);
}

/// Each line is a setting such as `WAIT=10`, or a URL with the text that its page must contain.
pub(super) fn parse_checks(file: &'static str, text: &str) -> Result<Document, SyntaxError> {
    let mut settings = Map::new();
    for (index, line) in text.lines().enumerate() {
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let Some(first) = words.next() else { continue };
        let setting = first.split_once('=').filter(|(name, _)| !name.contains('/'));
        let (key, value) = match setting {
            Some((name, value)) => (name.to_owned(), Value::from(value)),
            None => {
                let check = json!({ "path": path_of(first), "content": words.next() });
                (format!("line {}", index + 1), check)
            }
        };
        settings.insert(key, value);
    }
    Ok(Document::new(file, settings))
}

pub(super) fn read_checks(previous: &mut Previous, document: &mut Document) {
    let mut checks = document.entries("");
    // Line 9 comes before line 10.
    checks.sort_by_key(String::len);
    for check in checks {
        take_check(previous, document, &check);
    }
}

/// Dokku follows redirects, and a probe does not. So the probe of an ordinary page, which may
/// redirect to a login, is lenient.
fn take_check(previous: &mut Previous, document: &mut Document, pointer: &str) {
    if let Some(probe) = previous.take_check(document, pointer) {
        probe.is_lenient = !probe.path.contains("health") && probe.path != "/up";
    }
}

/// The path of `/up`, `//shop.example.com/up` or `https://shop.example.com/up`.
fn path_of(url: &str) -> &str {
    let rest = ["//", "http://", "https://"].iter().find_map(|start| url.strip_prefix(start));
    rest.map_or(url, |rest| rest.find('/').map_or("/", |start| &rest[start..]))
}
