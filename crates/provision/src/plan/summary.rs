//! The text of the plan and of the result.

use std::collections::BTreeSet;

use model::ServiceName;

use super::{Edit, Plan, Planner, https::Front};
use crate::{
    check::firewalls,
    inspect::caddy::{CADDYFILE, SITES_DIR},
    join,
    local::{CERTIFICATE_DAYS, LocalState},
    record::files::{CONFIG_DIR, is_generated},
};

/// The result of a run, or its plan.
#[derive(Debug)]
pub struct Summary {
    pub services: Vec<ServiceName>,
    /// The first line is the headline.
    pub details: Vec<String>,
    pub next: String,
}

pub(crate) fn dry_run(local: &LocalState, planner: &Planner, plan: &Plan) -> Summary {
    let Plan { hosts: plans, fronts, fast, probation, standby_notes, .. } = plan;
    let mut details = vec![format!("plan for fleet {}", local.fleet)];
    if !local.ca_folder().exists() {
        details.extend([
            "this machine:".to_owned(),
            format!(
                "  create a CA, and a certificate for the admin {}, in {}",
                local.record.admin,
                local.folder.display()
            ),
            format!("  save the fleet as {}", local.fleet),
        ]);
    }
    for plan in plans {
        let agent = &plan.settings.agent;
        details.push(format!("{} ({}, agent at {}):", agent.host, plan.host.ssh, agent.advertise));
        let caddy =
            fronts.iter().filter(|front| front.host.name() == agent.host).flat_map(caddy_steps);
        let rules = firewalls::commands(plan).into_iter().filter(|_| plan.setup.opens_ports);
        details.extend(rules.chain(caddy).chain(steps(plan)).map(|step| format!("  {step}")));
    }
    details.extend_from_slice(&plan.service_notes);
    details.extend_from_slice(standby_notes);
    details.extend(fast.iter().map(|name| {
        let extra = if probation.contains(name) { " and a probation" } else { "" };
        format!("add fast rollouts{extra} to the policy of {name}")
    }));
    details
        .extend(planner.args.from.iter().map(|it| format!("restore the backup {}", it.display())));
    details.extend_from_slice(&planner.findings.kept);
    Summary { services: services(plans), details, next: String::new() }
}

fn caddy_steps(front: &Front) -> Vec<String> {
    let caddy = &front.host.facts.caddy;
    if front.sites.is_empty() {
        return vec![
            if caddy.is_ours() { "uninstall Caddy" } else { "remove the site from Caddy" }
                .to_owned(),
        ];
    }
    let mut steps: Vec<_> =
        front.packages().iter().map(|name| format!("install the package {name}")).collect();
    steps.extend(caddy.needs_drop_in().then(|| "make Caddy restart after a crash".to_owned()));
    if !caddy.imports_sites() {
        steps.push(format!("import {SITES_DIR} in {CADDYFILE}"));
    }
    let files = front.files(caddy.is_recent());
    let written = files.iter().filter(|(name, text)| caddy.files.get(*name) != Some(text));
    steps.extend(written.map(|(name, _)| format!("write {SITES_DIR}/{name}")));
    let removed = caddy.files.keys().filter(|name| !files.contains_key(*name));
    steps.extend(removed.map(|name| format!("remove {SITES_DIR}/{name}")));
    steps.extend(front.needs_reload(&files).then(|| "reload or start Caddy".to_owned()));
    let hosts = |site: &super::https::FrontSite| join(site.backends.iter().map(|it| &it.host));
    steps.extend(
        front.sites.iter().map(|site| format!("serve {} from {}", site.site.urls(), hosts(site))),
    );
    steps.extend(front.sites.iter().filter_map(|it| it.site.describe_features()));
    steps
}

fn steps(plan: &Edit) -> Vec<String> {
    let mut steps = Vec::new();
    if plan.host.needs_programs() {
        steps.push("install the programs in /usr/local/bin".to_owned());
    }
    steps.extend(plan.setup.installs_runc.then(|| "install the package runc".to_owned()));
    steps.extend(plan.setup.accounts.iter().map(|account| format!("create the account {account}")));
    steps.extend(plan.host.missing_system_files().iter().map(|(path, _)| format!("write {path}")));
    if plan.host.is_new() {
        steps.push(format!("create its key, and install its certificate in {CONFIG_DIR}/tls"));
    }
    steps.extend(
        plan.setup.copied_from.iter().map(|host| format!("use the configuration of {host}")),
    );
    if plan.host.is_new() {
        steps.push(format!("run {}", service_names(plan)));
    }
    steps.extend(plan.written().iter().map(|name| format!("write {CONFIG_DIR}/{name}")));
    steps.extend(plan.removed().iter().map(|name| format!("remove {CONFIG_DIR}/{name}")));
    let last = match plan.host.facts.is_running {
        false => "enable and start the agent",
        true if !plan.is_change() => "leave the agent running",
        true if plan.needs_restart => "restart the agent; services keep running",
        true => "reload the agent",
    };
    steps.push(last.to_owned());
    steps
}

fn service_names(plan: &Edit) -> String {
    let names: Vec<&str> = plan.settings.services.keys().map(ServiceName::as_str).collect();
    if names.is_empty() { "no service".to_owned() } else { names.join(", ") }
}

pub(crate) fn installing(plan: &Edit) -> String {
    let files = plan.written();
    let action = match &plan.setup.copied_from {
        Some(host) => {
            let copied: Vec<&str> = files.into_iter().filter(|name| !is_generated(name)).collect();
            format!(
                "installing, with the configuration of {host} ({}); it gets {}",
                copied.join(", "),
                service_names(plan)
            )
        }
        None if plan.host.is_new() => "installing".to_owned(),
        None if !plan.removed().is_empty() => format!("removing {}", plan.removed().join(", ")),
        None if files.is_empty() => "keeping its configuration".to_owned(),
        None => format!("writing {}", files.join(", ")),
    };
    format!("{}: {action}", plan.host.name())
}

/// How the agent gets its changed files.
pub(crate) fn refreshing(edit: &Edit) -> &'static str {
    match edit.host.facts.is_running {
        true if edit.needs_restart => "restarting the agent; services keep running",
        true => "reloading the agent",
        false => "its agent is not running, and will read the files when it starts",
    }
}

/// `sites` are the lines about the sites.
pub(crate) fn ready(
    local: &LocalState,
    planner: &Planner,
    plan: &Plan,
    sites: Vec<String>,
) -> Summary {
    let plans = &plan.hosts;
    let hosts: Vec<&str> = plans.iter().map(|plan| plan.settings.agent.host.as_str()).collect();
    let services = services(plans);
    let mut details = vec![format!("fleet {} is ready: {}", local.fleet, hosts.join(", "))];
    details.extend(sites);
    details.extend_from_slice(&planner.findings.kept);
    details.extend_from_slice(&planner.findings.closed_ports);
    details.extend_from_slice(&plan.service_notes);
    details.extend_from_slice(&plan.standby_notes);
    if plans.iter().any(|plan| plan.host.is_new()) {
        details.extend([
            format!("the hosts' certificates are valid for {CERTIFICATE_DAYS} days; to renew them: `deployinator ca renew`"),
            format!("back up {}, and keep it secret: it has the fleet's CA", local.folder.display()),
        ]);
    }
    if let [only] = hosts[..] {
        details.push(format!(
            "only {only} has the fleet's state. Take a backup every day: \
             `deployinator cluster backup --folder ~/backups --secrets`"
        ));
    }
    for name in &services {
        let mut configured = plans.iter().filter_map(|plan| plan.settings.services.get(name));
        if configured
            .any(|it| it.port().is_some() && it.balancer.is_none() && !it.programs.holds_socket)
        {
            let single_host =
                if plans.len() == 1 { ", and with only one host also beside = PORT" } else { "" };
            details.extend([
                format!("requests to {name} can fail while a host restarts it. To drop none, choose one:"),
                format!("  with HTTPS: `deployinator setup --service {name} --domain DOMAIN --install`"),
                format!("  behind your load balancer: balancer = {{ kind = \"check\", ... }}{single_host}"),
                "  if the service supports socket activation: socket = \"held\"".to_owned(),
                format!("  apply such a key with `deployinator hosts configure FILE --service {name}`"),
            ]);
        }
    }
    let is_moving = |plan: &Edit, name: &ServiceName| {
        let before = plan.host.facts.files.service_number(name, &["port"]);
        let after = plan.settings.services.get(name).and_then(config::Service::port);
        before.zip(after).is_some_and(|(before, after)| before != after)
    };
    for name in services.iter().filter(|name| plans.iter().any(|plan| is_moving(plan, name))) {
        let hosts: Vec<_> =
            plans.iter().filter_map(|plan| plan.settings.services.get(name)).collect();
        let never_stops =
            hosts.iter().any(|it| it.beside.is_some() && !(it.beside_fallback && hosts.len() > 1));
        details.push(match never_stops {
            true => format!(
                "releases of {name} may now set the new port. Because of `beside`, it keeps alternating between its \
                 old ports until it is next stopped; visitors notice no difference"
            ),
            false => format!("{name} moves to its new port at its next push or restart; until then it serves on the old one"),
        });
    }
    let is_bare = |it: &config::Service| it.port().is_none() && it.programs.command.is_none();
    let Planner { args, status, .. } = planner;
    let has_release =
        |name: &ServiceName| status.service(name.as_str()).is_some_and(|it| it.completed.is_some());
    let next = match args.service.first().or(services.first()).filter(|_| services.len() > 1) {
        _ if services.iter().all(has_release) => "see the hosts and their releases: `deployinator status`".to_owned(),
        _ if args.service.iter().any(|name| args.project.contains_key(name)) => {
            "deploy this project, or its image: `deployinator push . --wait`".to_owned()
        }
        _ if plans.iter().flat_map(|plan| plan.settings.services.values()).all(is_bare) => {
            "in your project, run `deployinator init` unless it has a deployinator.toml or bin/serve, then `deployinator push . --wait`".to_owned()
        }
        Some(name) => {
            format!("deploy a folder with bin/serve or deployinator.toml: `deployinator push ./dist --service {name} --wait`")
        }
        None => "deploy a folder with bin/serve or deployinator.toml: `deployinator push ./dist --wait`".to_owned(),
    };
    Summary { services, details, next }
}

fn services(plans: &[Edit]) -> Vec<ServiceName> {
    let names: BTreeSet<_> = plans.iter().flat_map(|plan| plan.settings.services.keys()).collect();
    names.into_iter().cloned().collect()
}
