//! Reads, splits and edits the text of policies.

use std::path::Path;

use api::Exit;
use model::ServiceName;
use toml::{Table, Value};

use crate::{commands::shared::input, failure::Failure};

pub(super) fn source_name(path: &Path) -> String {
    if input::is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() }
}

pub(super) fn read(path: &Path) -> Result<String, Failure> {
    input::text(path).map_err(|why| {
        Failure::new(Exit::Usage, format!("read the policy {}: {why}", source_name(path)), None)
    })
}

/// Splits the output of `policy show` at its headings. Lines above the first heading apply to all
/// services. Those of other services become blank, so that errors have the file's line numbers.
pub(super) fn sections(text: &str) -> Vec<(ServiceName, String)> {
    let mut sections: Vec<(ServiceName, String)> = Vec::new();
    let mut start = String::new();
    for line in text.lines() {
        if let Some(Ok(service)) = line.trim().strip_prefix("# the policy of ").map(str::parse) {
            sections.push((service, start.clone()));
        }
        match sections.last_mut() {
            Some((_, section)) => section.extend([line, "\n"]),
            None => start.push_str(line),
        }
        start.push('\n');
    }
    sections
}

/// Changes one key, such as `soak` or `deadlines.healthy`. A string needs no quotes.
pub(super) fn with_key(policy: &str, key: &str, value: &str) -> Result<String, Failure> {
    let invalid = || {
        let next = "edit a copy of the whole policy: `deployinator policy show`";
        Failure::usage(format!("{key} cannot be set on its own"), next)
    };
    let mut root: Table = policy.parse().map_err(|_| invalid())?;
    let (table, name) = match key.split_once('.') {
        Some((table, name)) => {
            (root.get_mut(table).and_then(Value::as_table_mut).ok_or_else(invalid)?, name)
        }
        None => (&mut root, key),
    };
    let value = value.trim();
    table.insert(name.trim().to_owned(), value.parse().unwrap_or_else(|_| Value::from(value)));
    Ok(root.to_string())
}
