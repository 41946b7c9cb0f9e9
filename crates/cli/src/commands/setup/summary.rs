//! The text of the plan and of the result.

use std::collections::BTreeSet;

use model::ServiceName;

use super::{
    files::{CONFIG_DIR, HOST_FILE, INVENTORY_FILE, UNIT_DIR, service_file},
    local::{CERTIFICATE_DAYS, LocalState},
    plan::{HostPlan, Refresh},
};
use crate::render::Done;

pub(super) fn dry_run(local: &LocalState, plans: &[HostPlan]) -> Done {
    let mut done = Done { services: services(plans), ..Done::plain("setup --dry-run") }
        .line(format!("plan for fleet {}", local.fleet));
    if !local.ca_folder().exists() {
        done = done
            .line("this machine:")
            .line(format!(
                "  create a CA, and a certificate for the admin {}, in {}",
                local.record.admin,
                local.folder.display()
            ))
            .line(format!("  save the fleet as {}", local.fleet));
    }
    for plan in plans {
        let agent = &plan.settings.agent;
        done = done.line(format!("{} ({}, agent at {}):", agent.host, plan.host.ssh, agent.advertise));
        done.details.extend(steps(plan).iter().map(|step| format!("  {step}")));
    }
    done.line("nothing was changed (dry run)").next("run the same command without --dry-run")
}

fn steps(plan: &HostPlan) -> Vec<String> {
    let mut steps = Vec::new();
    if plan.host.needs_programs() {
        steps.push("install the programs in /usr/local/bin".to_owned());
    }
    steps.extend(plan.accounts.iter().map(|account| format!("create the account {account}")));
    steps.extend(plan.units.iter().map(|(name, _)| format!("write {UNIT_DIR}/{name}")));
    if plan.host.is_new() {
        steps.push(format!("install its key and certificate in {CONFIG_DIR}/tls"));
    }
    steps.extend(plan.copied_from.iter().map(|host| format!("use the configuration of {host}")));
    if plan.host.is_new() {
        steps.push(format!("run {}", service_names(plan)));
    }
    steps.extend(plan.files.iter().map(|(name, _)| format!("write {CONFIG_DIR}/{name}")));
    let last = match plan.refresh {
        Some(Refresh::Reload) => "reload the agent",
        Some(Refresh::Restart) => "restart the agent; services keep running",
        None if plan.host.facts.is_running => "leave the agent running",
        None => "enable and start the agent",
    };
    steps.push(last.to_owned());
    steps
}

fn service_names(plan: &HostPlan) -> String {
    let names: Vec<&str> = plan.settings.services.keys().map(ServiceName::as_str).collect();
    if names.is_empty() { "no service".to_owned() } else { names.join(", ") }
}

pub(super) fn installing(plan: &HostPlan) -> String {
    let files: Vec<&str> = plan.files.iter().map(|(name, _)| name.as_str()).collect();
    let action = match &plan.copied_from {
        Some(host) => {
            let copied: Vec<&str> =
                files.into_iter().filter(|name| ![HOST_FILE, INVENTORY_FILE].contains(name)).collect();
            format!(
                "installing, with the configuration of {host} ({}); it will run {}",
                copied.join(", "),
                service_names(plan)
            )
        }
        None if plan.host.is_new() => "installing".to_owned(),
        None if files.is_empty() => "keeping its configuration".to_owned(),
        None => format!("writing {}", files.join(", ")),
    };
    format!("{}: {action}", plan.host.name())
}

pub(super) fn activating(plan: &HostPlan) -> Option<String> {
    let action = match plan.refresh {
        Some(Refresh::Reload) => "reloading the agent",
        Some(Refresh::Restart) => "restarting the agent; services keep running",
        None if plan.host.facts.is_running => return None,
        None => "starting the agent",
    };
    Some(format!("{}: {action}", plan.host.name()))
}

pub(super) fn ready(local: &LocalState, plans: &[HostPlan], service: Option<&ServiceName>) -> Done {
    let hosts: Vec<&str> = plans.iter().map(|plan| plan.settings.agent.host.as_str()).collect();
    let services = services(plans);
    let mut done = Done::plain("setup").line(format!("fleet {} is ready: {}", local.fleet, hosts.join(", ")));
    if plans.iter().any(|plan| plan.host.is_new()) {
        done = done.line(format!("the new certificates are valid for {CERTIFICATE_DAYS} days"));
    }
    done =
        done.line(format!("back up {}, and keep it secret: it has the fleet's CA", local.folder.display()));
    for name in &services {
        let mut configured = plans.iter().filter_map(|plan| plan.settings.services.get(name));
        if configured.any(|it| it.port().is_some() && it.balancer.is_none() && !it.programs.holds_socket) {
            let single_host =
                if plans.len() == 1 { ", and with only one host also beside = PORT" } else { "" };
            done = done
                .line(format!("requests to {name} can fail while a host restarts it"))
                .line(format!(
                    "to drop none, enable one line in {CONFIG_DIR}/{} on each host:",
                    service_file(name)
                ))
                .line(format!(
                    "  behind a load balancer: balancer = {{ kind = \"check\", ... }}{single_host}"
                ))
                .line("  without one, if the service supports socket activation: socket = \"held\"");
        }
    }
    let is_bare = |it: &config::Service| it.port().is_none() && it.programs.command.is_none();
    let next = match service.or(services.first()).filter(|_| 1 < services.len()) {
        _ if plans.iter().flat_map(|plan| plan.settings.services.values()).all(is_bare) => {
            "in your project, run `deployinator init` unless it has a deployinator.toml or bin/serve, then `deployinator push . --wait`".to_owned()
        }
        Some(name) => {
            format!("deploy a folder with bin/serve: `deployinator push ./dist --service {name} --wait`")
        }
        None => "deploy a folder with bin/serve: `deployinator push ./dist --wait`".to_owned(),
    };
    Done { services, ..done }.next(next)
}

fn services(plans: &[HostPlan]) -> Vec<ServiceName> {
    let names: BTreeSet<_> = plans.iter().flat_map(|plan| plan.settings.services.keys()).collect();
    names.into_iter().cloned().collect()
}
