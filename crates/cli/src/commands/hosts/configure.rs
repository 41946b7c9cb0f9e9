//! `hosts configure`: puts one of the user's TOML files on the hosts, or removes it.

use std::collections::BTreeSet;

use api::{Exit, v1::StatusResponse};
use provision::{
    Session, collect_all,
    edits::{self, Edit},
    facts::Host,
    files::{self, ConfigFiles},
    join, unchanged,
};

use crate::{
    args::Configure,
    commands::{
        Context, operator_name,
        shared::{input, session},
    },
    failure::Failure,
    render::{Done, warn},
};

/// The keys of a service that Caddy's configuration depends on.
const SITE_KEYS: [&str; 5] = ["port", "address", "instances", "beside", "balancer"];
/// The keys of a service that an agent applies when it reloads.
const AGENT_KEYS: [&str; 13] = [
    "after",
    "after_limit",
    "balancer",
    "before_migrate",
    "beside_fallback",
    "channel",
    "first_policy",
    "jobs",
    "log_limit_bytes",
    "readable_by",
    "run",
    "signatures",
    "sources",
];

pub(super) async fn run(context: &mut Context, args: &Configure) -> Result<u8, Failure> {
    let name = file_name(args)?;
    let text = (!args.remove).then(|| read(args)).transpose()?;
    let fallback_hint = "otherwise change the file with the tool that installed the hosts";
    let mut session = session::existing(context, &args.ssh, fallback_hint).await?;
    let edits = plan(&session, args, (&name, text.as_deref())).await.map_err(unchanged)?;
    let mut done =
        Done::plain(if args.ssh.dry_run { "hosts configure --dry-run" } else { "hosts configure" });
    let differences = edits::differences(&edits);
    let changed = changed_service_keys(&edits);
    confirm_reload(&session, &edits, &changed, args).map_err(unchanged)?;
    if args.ssh.dry_run {
        done.details =
            [vec![format!("every host accepts this change of {name}")], differences].concat();
        return context.finish(&session::dry_run(done));
    }
    differences.iter().for_each(|line| session.progress(line));
    edits::apply(&session, &edits).await?;
    let closed_ports = match affects_site(&edits, &name, &changed, args) {
        true => provision::setup::update(&mut session, &operator_name(None)).await?,
        false => Vec::new(),
    };
    let hosts = join(edits.iter().map(|it| it.host.name()));
    let state = if args.remove { "is not on" } else { "is on" };
    done = done.line(format!("{name} {state} {hosts}"));
    let when = if closed_ports.is_empty() { "now" } else { "once those ports are open" };
    done.details.extend(closed_ports);
    let pending = changed.iter().filter(|(_, key)| !AGENT_KEYS.contains(&key.as_str()));
    for service in pending.map(|(service, _)| service).collect::<BTreeSet<_>>() {
        done = done.line(format!("{service} gets its new settings at its next push, or {when}: `deployinator restart {service} --wait`"));
    }
    context.finish(&done.next("see pending settings and warnings: `deployinator status`"))
}

fn file_name(args: &Configure) -> Result<String, Failure> {
    let name = args.file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !is_plain || !name.ends_with(".toml") {
        let text = format!(
            "{}: the name must end in .toml, and have only letters, digits, `-`, `_` and `.`",
            args.file.display()
        );
        return Err(Failure::new(Exit::Usage, text, Some("rename the file")));
    }
    let (text, next) = if files::is_generated(name) {
        (format!("setup maintains {name}"), "override its keys in a file with another name")
    } else if name == manifest::FILE && !args.remove {
        (
            format!("{name} belongs in the release"),
            "deploy it with `deployinator push .`; give a file for the hosts another name",
        )
    } else {
        return Ok(name.to_owned());
    };
    Err(Failure::new(Exit::Usage, text, Some(next)))
}

fn read(args: &Configure) -> Result<String, Failure> {
    let failed = |cause| {
        Failure::new(
            Exit::Usage,
            format!("read {}: {cause}", args.file.display()),
            Some("name a TOML file"),
        )
    };
    let text = input::text(&args.file).map_err(failed)?;
    if text.len() > config::FILE_LIMIT_BYTES {
        Err(failed("it is larger than 1 MiB".to_owned()))
    } else {
        Ok(text)
    }
}

async fn plan(
    session: &Session,
    args: &Configure,
    (name, text): (&str, Option<&str>),
) -> Result<Vec<Edit>, Failure> {
    let mut hosts = session.select(&args.filter.hosts)?;
    if let Some(service) = &args.service {
        hosts.retain(|host| host.facts.files.services().contains(service.as_str()));
        if hosts.is_empty() {
            let text = format!("none of the hosts runs {service}");
            return Err(Failure::new(
                Exit::Rejected,
                text,
                Some("list their services: `deployinator hosts list`"),
            ));
        }
    }
    if args.remove && hosts.iter().all(|host| !host.facts.files.0.contains_key(name)) {
        let known: BTreeSet<_> =
            hosts.iter().flat_map(|host| host.facts.files.shared().0.into_keys()).collect();
        warn(&format!("no host has {name}; they have {}", join(known)));
    }
    if !args.remove && (name == files::FLEET_FILE || name.starts_with("40-service-")) {
        warn(&format!(
            "{name} is a file of setup, and this replaces all of it. To change single keys, choose another name"
        ));
    }
    let own_name = session.local.own_name();
    let status = session.client.status(None).await.ok();
    let edits = collect_all(hosts.into_iter().map(|host| {
        let mut after = host.facts.files.clone();
        after.0.remove(name);
        after.0.extend(text.map(|text| (name.to_owned(), text.to_owned())));
        // Drop a service's HTTPS file if no other file declares the service. Otherwise only its
        // balancer would remain.
        for service in after.services() {
            let mut without = after.clone();
            without.0.remove(&config::https_file(&service));
            if !without.services().contains(&service) {
                after = without;
            }
        }
        check_services(&host, &after, status.as_ref())?;
        Edit::new(host, after, own_name.as_deref())
    }))?;
    let overridden = edits.iter().flat_map(|Edit { after, .. }| {
        let merged = after.keys();
        after
            .only(name)
            .keys()
            .into_iter()
            .filter(move |(key, value)| merged.get(key) != Some(value))
            .map(|(key, _)| key)
    });
    for key in overridden.collect::<BTreeSet<_>>() {
        warn(&format!("{key} has no effect, because a file that sorts after {name} sets it too"));
    }
    edits::check(session, &edits)?;
    Ok(edits)
}

/// Refuses a change that would add a service to this host, or remove the configuration of a service
/// that still runs.
fn check_services(
    host: &Host,
    after: &ConfigFiles,
    status: Option<&StatusResponse>,
) -> Result<(), Failure> {
    let name = host.name();
    let before = host.facts.files.services();
    let after = after.services();
    if let Some(added) = after.difference(&before).next() {
        let next = format!(
            "limit the file to that service's hosts with `--service {added}`; or first add the service: `deployinator setup HOST --service {added}`"
        );
        return Err(host.refusal(
            &format!("it does not run {added}, and this file would add that service"),
            &next,
        ));
    }
    let may_run = |service: &&String| {
        status.is_none_or(|status| {
            status
                .service(service)
                .and_then(|it| it.host(name.as_str()))
                .is_some_and(|it| it.pid.is_some())
        })
    };
    match before.difference(&after).find(may_run) {
        Some(removed) => {
            let next = format!(
                "stop it there first: `deployinator hosts drain {name} --service {removed} --wait`; or, to delete its releases and secrets too: `deployinator remove {removed} --host {name}`"
            );
            Err(host.refusal(
                &format!("{removed} would keep running there without its configuration"),
                &next,
            ))
        }
        None => Ok(()),
    }
}

/// Warns of a Caddy reload before any host changes, because the reload cannot be avoided
/// afterwards.
fn confirm_reload(
    session: &Session,
    edits: &[Edit],
    changed: &BTreeSet<(String, String)>,
    args: &Configure,
) -> Result<(), Failure> {
    let has_site = |service: &str| {
        edits.iter().any(|it| it.host.facts.files.0.contains_key(&config::https_file(service)))
    };
    let site_changes = changed
        .iter()
        .filter(|(service, key)| SITE_KEYS.contains(&key.as_str()) && has_site(service));
    let services: Vec<&str> = site_changes.map(|(service, _)| service.as_str()).collect();
    if services.is_empty() {
        return Ok(());
    }
    // Inspect all hosts, because those that run Caddy need not be among the selected ones. An
    // unreachable host is skipped here, and reported later when the sites are updated.
    let mut fronts: Vec<_> = session
        .current_hosts()
        .iter()
        .filter_map(|it| session.inspect(&it.ssh, None).ok())
        .collect();
    fronts.retain(|host| {
        host.facts.caddy.sites().any(|site| services.contains(&site.service.as_str()))
    });
    provision::caddy::reload::confirm(session, &fronts, !args.ssh.dry_run)
}

/// Whether Caddy's configuration may need an update. A site key in the file counts even if the
/// hosts already have it, because an earlier run may have been interrupted before it updated Caddy.
fn affects_site(
    edits: &[Edit],
    name: &str,
    changed: &BTreeSet<(String, String)>,
    args: &Configure,
) -> bool {
    edits.iter().any(|Edit { host, after, .. }| {
        let files = &host.facts.files;
        let mut with_site =
            files.services().into_iter().filter(|it| files.0.contains_key(&config::https_file(it)));
        with_site.any(|service| {
            let is_set = |key: &&str| after.only(name).value(&["service", &service, key]).is_some();
            let is_changed = |key: &&str| changed.contains(&(service.clone(), (*key).to_owned()));
            // An interrupted run may have removed the file already, so assume that it had site
            // keys.
            (args.remove && args.filter.hosts.is_empty())
                || SITE_KEYS.iter().any(|key| is_set(key) || is_changed(key))
        })
    })
}

/// The changed settings, as pairs of a service and the first segment of the key.
fn changed_service_keys(edits: &[Edit]) -> BTreeSet<(String, String)> {
    let mut changed = BTreeSet::new();
    for Edit { host, after, .. } in edits {
        let keys = host.facts.files.changed_keys(after);
        for service in after.services() {
            let prefix = format!("service.{service}.");
            let own = keys.iter().filter_map(|key| key.strip_prefix(&prefix)?.split('.').next());
            changed.extend(own.map(|key| (service.clone(), key.to_owned())));
        }
    }
    changed
}
