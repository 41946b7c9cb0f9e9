//! Reads the volumes and variables of a Compose file.

use super::{Document, Previous, VARIABLES, kamal::writable_path};

/// Finds those of the services that are built from the project. They are only named, because
/// most Compose files are for development, and also mount code and caches.
pub(super) fn read(previous: &mut Previous, document: &mut Document) {
    for service in document.entries("/services") {
        if document.get(&format!("{service}/build")).is_none() {
            continue;
        }
        for volume in document.items(&format!("{service}/volumes")) {
            let long_form = document.text(&format!("{volume}/target"));
            let path = long_form.or_else(|| writable_path(document.text(&volume)?));
            previous.possible_volumes.extend(path.map(|path| (path.to_owned(), document.file)));
        }
        document.advise(&format!("{service}/environment"), VARIABLES);
    }
    document.take("");
}
