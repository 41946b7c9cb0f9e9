//! The output of `secrets list`.

use api::v1::{ListSecretsResponse, Secret, SecretHost, ServiceSecrets};

use super::{Printer, json, paint::Paint, stale, table::Table, text};

impl Printer {
    pub(crate) fn secrets(&mut self, list: &ListSecretsResponse) {
        let text = |paint| {
            let services: Vec<String> = list.services.iter().map(|it| service(it, paint)).collect();
            stale::banner(list, paint)
                + &if services.is_empty() { "no services".into() } else { services.join("\n") }
        };
        self.print(|| json::to_object(list).into(), text);
    }
}

fn service(service: &ServiceSecrets, paint: Paint) -> String {
    let name = &service.service;
    let mut table = Table::new(["name", "state", "set (UTC)", "by"]);
    for secret in &service.secrets {
        let at = if secret.removed { String::new() } else { text::date(secret.at_ms) };
        table.row([secret.name.clone(), state(secret), at, secret.by.clone()]);
    }
    let mut lines = match table.is_empty() {
        true => vec![format!("{} has no secrets", paint.strong(name))],
        false => vec![paint.strong(name), table.text(paint).trim_end().to_owned()],
    };
    let hosts = |is_listed: fn(&SecretHost) -> bool| {
        model::secrets::list(service.hosts.iter().filter(|it| is_listed(it)).map(|it| &it.host))
    };
    let future = if service.future_hosts { ", and all future hosts" } else { "" };
    let groups = [
        ("granted", hosts(|it| it.granted), future),
        ("lacking values", hosts(|it| it.granted && !it.complete && it.trouble.is_none()), ""),
        ("not granted", hosts(|it| !it.granted), ""),
    ];
    let groups = groups.into_iter().filter(|(_, hosts, _)| service.in_use && !hosts.is_empty());
    lines.extend(groups.map(|(label, hosts, suffix)| format!("{label}: {hosts}{suffix}")));
    let errors = service.hosts.iter().filter_map(|it| Some((&it.host, it.trouble.as_ref()?)));
    lines.extend(
        errors.map(|(host, error)| paint.bad(&format!("{host} cannot get the secrets: {error}"))),
    );
    if service.outdated {
        lines.push(format!(
            "the cluster was recovered without the last changes. Set all again: `deployinator secrets import FILE --service {name}`"
        ));
    }
    lines.join("\n") + "\n"
}

fn state(secret: &Secret) -> String {
    let state = secret.state.replace('_', " ");
    if secret.removed { format!("removal {state}") } else { state }
}
