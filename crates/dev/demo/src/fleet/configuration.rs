//! The configuration of one agent of a fleet on loopback.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
};

use super::{AGENT_PORT, FleetOptions, SERVICE, SERVICE_PORT};
use crate::{
    cloud::{Account, TAG},
    trust::PERSON,
};

/// Renders the configuration file of `host`.
pub(super) fn render(
    state: &Path,
    tls: &Path,
    host: &str,
    advertised: SocketAddr,
    hosts: &[(String, SocketAddr)],
    bootstrap_expect: usize,
    options: &FleetOptions,
) -> String {
    let ip = advertised.ip();
    if let Some(account) = &options.account {
        return render_ec2(state, tls, ip, account, bootstrap_expect, options);
    }
    let list: String = hosts
        .iter()
        .map(|(name, address)| format!("  {{ host = \"{name}\", address = \"{address}\" }},\n"))
        .collect();
    let balancer = options
        .balancer
        .as_ref()
        .map(|url| format!("balancer = {{ kind = \"local\", url = \"{url}\" }}\n"))
        .unwrap_or_default();
    let probe =
        if options.unprobed { "" } else { "probe = { kind = \"http\", path = \"/healthz\" }\n" };
    format!(
        "[agent]\nhost = \"{host}\"\nlisten = \"{ip}:{AGENT_PORT}\"\nadvertise = \"{advertised}\"\nstate_dir = \"{}\"\n{}\n\
         [cluster]\nname = \"demo\"\nbootstrap_expect = {bootstrap_expect}\n\n{}\
         [inventory]\nkind = \"static\"\nhosts = [\n{list}]\n\n[store]\nkind = \"directory\"\n\n\
         [service.{SERVICE}]\nport = {SERVICE_PORT}\naddress = \"{ip}\"\n{probe}{balancer}\
         environment = {{ DEMO_BIND = \"{ip}\" }}\n{}{}",
        state.display(),
        options.agent,
        transport(tls, options),
        options.service,
        options.extra,
    )
}

/// The sections for TLS and roles.
fn transport(tls: &Path, options: &FleetOptions) -> String {
    if options.plaintext {
        return String::new();
    }
    format!("[transport]\ntls = \"{}\"\n\n[people.{PERSON}]\nrole = \"admin\"\n\n", tls.display())
}

/// Renders the configuration of an EC2 instance. The host name is omitted, because it comes from
/// the metadata service.
fn render_ec2(
    state: &Path,
    tls: &Path,
    ip: IpAddr,
    account: &Account,
    bootstrap_expect: usize,
    options: &FleetOptions,
) -> String {
    let (tag, value) = TAG;
    format!(
        "[agent]\nlisten = \"{ip}:{AGENT_PORT}\"\nstate_dir = \"{}\"\n{}\n\
         [cluster]\nname = \"demo\"\nbootstrap_expect = {bootstrap_expect}\n\n{}\
         [inventory]\nkind = \"ec2\"\ntags = {{ \"{tag}\" = \"{value}\" }}\npoll = \"5s\"\n\n\
         [store]\nkind = \"directory\"\n\n\
         [service.{SERVICE}]\nport = {SERVICE_PORT}\nprobe = {{ kind = \"http\", path = \"/healthz\" }}\n\
         balancer = {{ kind = \"aws\", target_groups = [{{ arn = \"{}\" }}] }}\n\
         environment = {{ DEMO_BIND = \"{ip}\" }}\n{}{}",
        state.display(),
        options.agent,
        transport(tls, options),
        account.group,
        options.service,
        options.extra,
    )
}
