//! Reasons to refuse a host, or to warn about it, before anything is changed.

use std::{collections::BTreeSet, net::SocketAddr};

use api::{Exit, Failure};
use config::{Service, Settings};
use model::ServiceName;

use super::{CONFIG_DIR, ConfigFiles, HOST_FILE, Host, Inventory, Planner};
use crate::{RECOVER_HINT, apply::programs::Programs};

const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
const SELINUX_WARNING: &str = "SELinux is enforcing, which is untested. On a front host, let Caddy write its logs: \
    `semanage fcontext -a -t httpd_log_t '/var/log/caddy(/.*)?'; mkdir -p /var/log/caddy; restorecon -R /var/log/caddy`";

pub(super) fn platform(host: &Host, programs: &Programs) -> Result<(), Failure> {
    let facts = &host.facts;
    if facts.system != "Linux" {
        return Err(host.refusal(&format!("it runs {}", facts.system), "use a Linux host"));
    }
    if !facts.has_systemd {
        let next = "use a host with systemd, or install by hand and start `deployinatord run` from its init system";
        return Err(host.refusal("it does not run systemd", next));
    }
    if facts.is_read_only {
        return Err(host.refusal(
            "/etc/systemd/system is read-only",
            "make it writable; on NixOS, use the NixOS module",
        ));
    }
    // These versions would reject the configuration that setup writes.
    if let Some(version) =
        facts.version.as_ref().filter(|it| it.contains(" 0.1.") || it.contains(" 0.2."))
    {
        return Err(host.refusal(
            &format!("it has {version}"),
            "install 0.3.0 or later there, or uninstall it",
        ));
    }
    if host.needs_programs() { programs.for_host(host).map(drop) } else { Ok(()) }
}

pub(super) fn membership(host: &Host, planner: &Planner) -> Result<(), Failure> {
    let fleet = &planner.fleet;
    let name = host.name();
    if host.is_foreign(planner.ca.as_deref()) {
        let foreign = planner
            .hosts
            .iter()
            .filter(|it| it.is_foreign(planner.ca.as_deref()) && it.other_fleet(fleet).is_none());
        let next = format!(
            "if it has missed a new CA, or you have lost the fleet's folder: `deployinator recover {}`. \
             Otherwise select its fleet with `--fleet NAME`. If another admin has set it up, they can run this command, \
             or give you a copy of the fleet's folder for `deployinator fleets add {fleet} --from FOLDER`",
            foreign.map(|it| it.ssh.to_string()).collect::<Vec<_>>().join(" ")
        );
        return Err(host.foreign_refusal(fleet, &next));
    }
    if host.is_new() && planner.is_member(host) {
        let cause = format!("it is not set up, but fleet {fleet} already has a host named {name}");
        let next =
            format!("if this machine replaces it, first run `deployinator recover --lost {name}`");
        return Err(host.refusal(&cause, &next));
    }
    if (host.is_new() || host.has_lost_state()) && planner.local.formed && planner.members.is_none()
    {
        let cause = format!("it cannot join fleet {fleet}, whose cluster does not answer");
        return Err(Failure { exit: Exit::Unavailable, ..host.refusal(&cause, RECOVER_HINT) });
    }
    Ok(())
}

/// Validates a host's planned configuration. `hosts` is the size of the fleet.
pub(super) fn settings(
    host: &Host,
    files: &ConfigFiles,
    address: SocketAddr,
    hosts: usize,
) -> Result<Settings, Failure> {
    let settings = files.settings().map_err(|problems| invalid(host, &problems))?;
    let Settings { agent, cluster, .. } = &settings;
    let is_overridden = agent.host != host.name()
        || agent.advertise != address
        || cluster.bootstrap_expect != hosts;
    if host.is_new() && is_overridden {
        let cause =
            "one of your files would override its name, its address or cluster.bootstrap_expect";
        let next = format!(
            "keep the name and address in {HOST_FILE}, and remove your cluster.bootstrap_expect"
        );
        return Err(host.refusal(cause, &next));
    }
    Ok(settings)
}

pub(super) fn invalid(host: &Host, problems: &str) -> Failure {
    let mut next = format!("correct the option, or the file in {CONFIG_DIR}");
    // The user has seldom chosen that port, and may not know of it.
    if problems.lines().any(|line| line.contains(".beside") && line.contains("already used")) {
        next = format!(
            "a site also has a second port, beside, on which its new releases start: give the new service another port; or {next}"
        );
    }
    host.refusal(&format!("invalid configuration: {problems}"), &next)
}

pub(super) fn added_services<'a>(
    host: &Host,
    settings: &'a Settings,
) -> impl Iterator<Item = (&'a ServiceName, &'a Service)> {
    let is_added = |name: &ServiceName| {
        host.is_new() || host.facts.files.value(&["service", name.as_str()]).is_none()
    };
    settings.services.iter().filter(move |(name, _)| is_added(name))
}

pub(super) fn missing_accounts(
    host: &Host,
    settings: &Settings,
) -> Result<BTreeSet<String>, Failure> {
    let facts = &host.facts;
    let users = settings.services.iter().filter_map(|(name, service)| {
        let old = facts.files.service_value(name, &["user"]).filter(|_| !host.is_new());
        service.programs.user.clone().filter(|user| old != Some(user.as_str().into()))
    });
    let missing: BTreeSet<_> = users
        .filter(|user| !facts.accounts.contains_key(user) && user.parse::<u32>().is_err())
        .collect();
    for user in &missing {
        let is_portable = user.len() <= 32
            && user.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && user.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        let cause = if !is_portable {
            "the name is not valid for an account"
        } else if facts.groups.contains(user) {
            // Joining the group could grant privileges, as with `docker` or `admin`.
            "a group of that name exists"
        } else if !facts.has_useradd {
            "useradd is not installed"
        } else {
            continue;
        };
        let next = "create it yourself, or choose another: `--user ACCOUNT`";
        return Err(host.refusal(&format!("cannot create the account {user:?}: {cause}"), next));
    }
    Ok(missing)
}

/// The service's account, if it exists and `setup` has not created it.
pub(super) fn borrowed_account<'a>(host: &Host, service: &'a Service) -> Option<&'a str> {
    let user = service.programs.user.as_deref().unwrap_or("root");
    let exists = host.facts.accounts.contains_key(user) || user.parse::<u32>().is_ok();
    (exists && !host.facts.own_accounts.iter().any(|own| own == user)).then_some(user)
}

pub(super) fn warnings(host: &Host, settings: &Settings, inventory: &Inventory) -> Vec<String> {
    let facts = &host.facts;
    let mut warnings = Vec::new();
    warnings.extend(facts.enforces_selinux.then(|| SELINUX_WARNING.to_owned()));
    let own_version = env!("CARGO_PKG_VERSION");
    if let Some(version) =
        facts.version.as_ref().filter(|text| text.split(' ').nth(1) != Some(own_version))
    {
        warnings.push(format!(
            "it keeps {version}, while this CLI is {own_version}; to upgrade it: `deployinator hosts upgrade`"
        ));
    }
    if let config::Inventory::Static { hosts } = &settings.inventory {
        for (name, address) in
            inventory.iter().filter(|(name, _)| hosts.iter().all(|it| it.host != *name))
        {
            warnings.push(format!("your edited inventory is kept; add {{ host = \"{name}\", address = \"{address}\" }} to inventory.hosts"));
        }
    }
    for (name, service) in added_services(host, settings) {
        let programs = &service.programs;
        let user = programs.user.as_deref().unwrap_or("root");
        let uid = facts.accounts.get(user).copied().or(user.parse().ok());
        if let Some(user) = borrowed_account(host, service) {
            warnings.push(format!(
                "{name} runs as the existing account {user}, so its deployers get that account's rights. Name another with \
                 `--user NAME`; once {name} is set up, set its `user` with `deployinator hosts configure FILE`"
            ));
        }
        if facts.is_on_ec2 && programs.metadata.is_none() {
            warnings.push(format!(
                "{name} can read this EC2 instance's credentials. Unless it needs them, set \
                 service.{name}.metadata = false with `deployinator hosts configure FILE`"
            ));
        }
        let Some(port) = service.port() else { continue };
        if service.address.is_ipv6() {
            warnings.push(format!(
                "{name} must listen on IPv6, because it is checked at {}",
                service.address
            ));
        }
        if facts.ports_in_use.contains(&port) {
            warnings.push(format!("port {port} is in use; free it before you push {name}"));
        }
        if (1..FIRST_UNPRIVILEGED_PORT).contains(&port) && uid != Some(0) && !programs.holds_socket
        {
            warnings.push(format!("by default, {user} cannot listen on port {port}; set socket = \"held\", or lower net.ipv4.ip_unprivileged_port_start"));
        }
    }
    warnings
}
