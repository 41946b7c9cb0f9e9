//! Reads Kamal's `config/deploy.yml`, of version 1 or 2.

use serde_json::Value;
use serde_saphyr::DuplicateKeyPolicy;

use super::{Document, HttpProbe, PROCESSES, Previous, VARIABLES, document::SyntaxError};

/// Stands for the output of an ERB tag. `init` runs none of the project's code.
pub(super) const ERB: &str = "__ERB__";
/// Aliases can expand a small file without limit.
const MAX_NODES: usize = 20_000;

pub(super) fn parse(file: &'static str, text: &str) -> Result<Document, SyntaxError> {
    let (yaml, has_branches) = without_erb(text);
    // Ruby accepts a repeated key, and both branches of a condition may set the same one.
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        budget: serde_saphyr::budget! { max_nodes: MAX_NODES },
    };
    let settings = serde_saphyr::from_str_with_options(&yaml, options).map_err(|error| {
        let line = error.location().and_then(|place| usize::try_from(place.line()).ok());
        SyntaxError { format: "YAML", line }
    })?;
    let mut document = Document::new(file, settings);
    if has_branches {
        let note = format!(
            "{file} has conditions or loops in ERB, which init does not run: check probe and persistent"
        );
        document.notes.push(note);
    }
    Ok(document)
}

pub(super) fn read(previous: &mut Previous, document: &mut Document) {
    previous.take_port(document, "/servers/web/proxy/app_port");
    previous.take_port(document, "/proxy/app_port");
    previous.take_port(document, "/healthcheck/port");
    let checks = ["/servers/web/proxy", "/proxy", "/servers/web", ""]
        .map(|parent| format!("{parent}/healthcheck"));
    if has_default_check(document, &checks) {
        previous.default_probe = HttpProbe::checked("/up", None);
    }
    for check in &checks {
        previous.take_check(document, check);
    }

    let mut volumes = document.items("/volumes");
    for role in document.entries("/servers") {
        volumes.extend(document.items(&format!("{role}/options/volume")));
    }
    for volume in volumes {
        if let Some(path) = document.text(&volume).and_then(writable_path) {
            previous.volumes.push((path.to_owned(), document.file));
            document.take(&volume);
        }
    }

    // Secrets are listed by name, and a note shows only keys.
    if let Some(secrets) = document.get_mut("/env/secret") {
        let names = secrets.as_array().into_iter().flatten().filter_map(Value::as_str);
        let names = names.filter_map(|entry| entry.split([':', '=']).next());
        *secrets = names.map(|name| (name, true)).collect();
    }
    // The arguments of `setup` replace the lists of hosts.
    for role in [document.entries("/servers"), vec!["/servers".into()]].concat() {
        document.take(&format!("{role}/hosts"));
        if document.get(&role).is_some_and(Value::is_array) {
            document.take(&role);
        }
    }
    document.advise(
        "/volumes",
        "list a folder with data in persistent, and a host's file in the host's mounts",
    );
    document.advise("/servers/web", "set what it needs in the web service's table");
    document.advise("/servers", PROCESSES);
    document
        .advise("/accessories", "run each as a service on one host, with a manifest of its own");
    document.advise("/env/secret", "import them with `deployinator secrets import FILE`");
    document.advise("/env/clear", "put them into [environment]");
    document.advise("/env", VARIABLES);
}

/// Whether Kamal requests `/up`. Other programs have a file of the same name, without these keys.
fn has_default_check(document: &Document, checks: &[String]) -> bool {
    let has_key =
        |key: &str| checks.iter().any(|check| document.get(&format!("{check}/{key}")).is_some());
    ["/service", "/servers"].iter().all(|key| document.get(key).is_some())
        && document.get("/servers/web/proxy") != Some(&Value::Bool(false))
        && !has_key("path")
        && !has_key("cmd")
}

/// The path in the container of `[SOURCE:]PATH[:OPTIONS]`, unless it is read-only or computed.
pub(super) fn writable_path(volume: &str) -> Option<&str> {
    let mut parts = volume.split(':');
    let source = parts.next()?;
    let path = parts.next().unwrap_or(source);
    let is_read_only = parts.flat_map(|options| options.split(',')).any(|option| option == "ro");
    (!is_read_only && !path.contains(ERB)).then_some(path)
}

/// Replaces the tags that print with [`ERB`], and deletes the others. Also returns whether a tag
/// ends a block, so that the text has lines which Kamal may skip or repeat.
fn without_erb(text: &str) -> (String, bool) {
    let mut yaml = String::new();
    let mut has_branches = false;
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("<%")
        && let Some((code, after)) = after.split_once("%>")
    {
        yaml.push_str(before);
        if code.starts_with('=') {
            yaml.push_str(ERB);
        } else {
            // Errors then have the file's line numbers.
            yaml.extend(code.matches('\n'));
            has_branches |= matches!(code.trim_matches(['-', ' ']), "end" | "}");
        }
        rest = after;
    }
    (yaml + rest, has_branches)
}
