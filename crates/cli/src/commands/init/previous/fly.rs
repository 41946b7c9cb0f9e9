//! Reads Fly.io's `fly.toml`.

use super::{Document, PROCESSES, Previous, RELEASE_COMMAND, VARIABLES};

pub(super) fn read(previous: &mut Previous, document: &mut Document) {
    let mut checks = document.items("/http_service/checks");
    if let Some(service) = web_service(document) {
        previous.take_port(document, &format!("{service}/internal_port"));
        checks.extend(document.items(&format!("{service}/http_checks")));
    }
    checks.extend(document.entries("/checks"));
    for check in checks {
        // Older files have timeouts in milliseconds.
        if let Some(timeout) = document.get_mut(&format!("{check}/timeout"))
            && timeout.is_u64()
        {
            *timeout = format!("{timeout}ms").into();
        }
        previous.take_check(document, &check);
    }

    for mount in [document.items("/mounts"), document.items("/mount")].concat() {
        if let Some(path) = document.text(&format!("{mount}/destination")) {
            previous.volumes.push((path.to_owned(), document.file));
            document.take(&mount);
        }
    }

    document.advise("/build/dockerfile", "init reads only the Dockerfile in this folder");
    document.advise("/deploy/release_command", RELEASE_COMMAND);
    document.advise("/processes", PROCESSES);
    document.advise("/env", VARIABLES);
}

/// The pointer to the service that gets the visitors' requests.
fn web_service(document: &Document) -> Option<String> {
    let has_http_port = |service: &String| {
        let ports = document.items(&format!("{service}/ports"));
        ports.iter().any(|port| matches!(document.number(&format!("{port}/port")), Some(80 | 443)))
    };
    let services = document.items("/services");
    let listed = services.iter().find(|service| has_http_port(service)).or(services.first());
    document.items("/http_service").pop().or(listed.cloned())
}
