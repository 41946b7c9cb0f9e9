//! Warns about defaults that grant more access than most fleets want. Each warning names the
//! configuration key to set. Setting that key explicitly silences the warning, even with the
//! default value.

use config::{Balancer, Inventory, Service, Settings, Store};
use model::{Role, ServiceName, output::has_token};

use crate::adapters::headers_for;

/// `is_root`: the agent runs as root.
pub(super) fn warnings(settings: &Settings, is_root: bool) -> Vec<String> {
    let Settings { transport, access, .. } = settings;
    let mut messages = config::token_warnings(&settings.people);
    if is_root
        && transport.tls.is_none()
        && !transport.insecure
        && access.all_local_accounts.is_none()
    {
        messages.push("every account on this machine is an admin of this agent, and can run programs as root: set access.local_accounts = \"root\"".to_owned());
    }
    if transport.tls.as_ref().is_some_and(|tls| tls.aws) && access.unlisted_may_view.is_none() {
        messages.push("every role and user of this AWS account can read status and logs: set access.unlisted = \"none\"".to_owned());
    }
    if settings.system.is_some() && !is_root {
        messages.push("system releases need an agent that runs as root".to_owned());
    }
    let headers = settings.headers.iter().filter_map(|entry| {
        headers_for("store.headers", std::slice::from_ref(entry), &entry.url).err()
    });
    messages.extend(headers.map(|fault| fault.source.to_string()));
    for (name, service) in &settings.services {
        messages.extend(
            service_warnings(settings, name, service, is_root)
                .into_iter()
                .map(|text| format!("service {name}: {text}")),
        );
    }
    messages
}

fn service_warnings(
    settings: &Settings,
    name: &ServiceName,
    service: &Service,
    is_root: bool,
) -> Vec<String> {
    let programs = &service.programs;
    let mut messages = Vec::new();
    if is_root && programs.user.is_none() {
        messages.push(format!(
            "it runs as root, so anyone who can deploy it controls this host: set service.{name}.user"
        ));
    }
    let has_agents_rights =
        programs.user.as_deref().is_none_or(|user| ["root", "0"].contains(&user));
    let mut others = settings.services.keys().cloned().chain([ServiceName::system()]);
    let signed = others
        .find(|other| settings.release_rules(other).is_some_and(|it| it.signatures.is_some()));
    if let Some(other) = signed.filter(|_| has_agents_rights && service.signatures.is_none()) {
        messages.push(format!("it runs unsigned code with the agent's rights, which can change the signers of {other}: give it a `user` or `signatures`"));
    }
    let uses_aws = |any: &Service| {
        !any.secrets.is_empty() || matches!(any.balancer, Some(Balancer::Aws { .. }))
    };
    let is_instance =
        matches!(settings.inventory, Inventory::Ec2(_)) || settings.services.values().any(uses_aws);
    if is_instance && programs.metadata.is_none() {
        messages.push(format!("it can read the instance's credentials, and use them to deregister targets or impersonate this host: give it a `user` and set service.{name}.metadata = false"));
    }
    let shares_store =
        settings.services.len() > 1 && matches!(settings.store, Store::Directory { .. });
    let limited = settings
        .people
        .iter()
        .find(|(_, person)| Role::Deployer <= person.role && person.services.contains(name));
    if let Some((person, _)) = limited.filter(|_| shares_store && service.sources.is_empty()) {
        messages.push(format!("{person} may push any directory or address that the agent can read, including another service's: set service.{name}.sources"));
    }
    if service.channel.as_ref().is_some_and(|channel| has_token(&channel.url.to_string())) {
        messages.push("channel.url has a token in its query, which every voter stores: move it to a file listed in store.headers".to_owned());
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: &str = "agent.listen = '127.0.0.1:1'\ninventory = { kind = 'static', hosts = [{ host = 'h1', address = '127.0.0.1:1' }] }";
    const EC2: &str = "agent.listen = '10.0.0.1:1'\nagent.advertise = '10.0.0.1:1'\nagent.zone = 'a'\ntransport.tls = 'aws'\ninventory = { kind = 'ec2', tags = { a = 'b' } }";

    fn warns(base: &str, more: &str, expected: &str) -> bool {
        let common = "agent.host = 'h1'\ncluster.name = 'c'\nstore.kind = 'directory'\nservice.web.port = 80";
        let files = [common, base, more].map(|text| ("file".to_owned(), text.to_owned()));
        warnings(&config::parse("files", &files).unwrap(), true)
            .iter()
            .any(|warning| warning.contains(expected))
    }

    #[test]
    fn each_warning_is_silenced_by_its_key() {
        let signed =
            format!("{LOOPBACK}\nservice.api.signatures = {{ people = 1, signers = '/s' }}");
        let limited = format!(
            "{EC2}\nservice.api.port = 81\npeople.ci = {{ role = 'deployer', services = ['web'] }}"
        );
        let token = format!("{LOOPBACK}\nservice.web.channel.url = 'https://h/a?token=1'");
        for (base, key, expected) in [
            (LOOPBACK, "access.local_accounts = 'root'", "every account"),
            (LOOPBACK, "service.web.user = 'web'", "runs as root"),
            (EC2, "access.unlisted = 'none'", "AWS account"),
            (EC2, "service.web = { user = 'web', metadata = false }", "credentials"),
            (&signed, "service.web.user = 'web'", "signers of api"),
            (&limited, "service.web.sources = ['/srv/web']", "ci may push"),
            (&token, "service.web.channel.url = 'https://h/a'", "token"),
        ] {
            assert!(warns(base, "", expected) && !warns(base, key, expected), "{key}");
        }
    }
}
