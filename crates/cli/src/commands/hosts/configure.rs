//! `hosts configure`: puts one of the user's TOML files on the hosts, or removes it.

use std::collections::BTreeSet;

use api::{Exit, v1::StatusResponse};
use provision::{
    Session, collect_all,
    edits::{self, Edit},
    facts::Host,
    files::{self, ConfigFiles},
    join,
    record::Transaction,
    unchanged,
};

use crate::{
    args::Configure,
    commands::{
        Context, operator_name,
        shared::{confirm, input, session},
    },
    failure::Failure,
    render::{Done, warn},
};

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

/// The keys of a service that Caddy's files depend on.
const SITE_KEYS: [&str; 5] = ["address", "balancer", "beside", "instances", "port"];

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
    let mut transaction = Transaction::open(&session, edits.iter().map(|edit| &edit.host))?;
    confirm_site_changes(&session, &edits, &transaction.hosts, args).map_err(unchanged)?;
    if args.ssh.dry_run {
        done.details =
            [vec![format!("every host accepts this change of {name}")], differences].concat();
        return context.finish(&session::dry_run(done));
    }
    differences.iter().for_each(|line| session.progress(line));
    transaction.apply(&session, &edits).await?;

    let has_site = transaction.record.services.values().any(|it| it.active_site().is_some());
    // The check needs every host, so other files must not depend on it.
    let may_affect_site = text.is_none_or(|text| SITE_KEYS.iter().any(|key| text.contains(key)));
    let changes_site = match edits.iter().any(|edit| edit.host.facts.files != edit.after) {
        true => edits.iter().any(|edit| !edit.changed_sites().is_empty()),
        false => has_site && may_affect_site && provision::setup::is_update_due(&session).await?,
    };
    let closed_ports = match changes_site {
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
    if !files::is_plain_name(name) {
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
        // Derived files must not be all that is left of a service.
        let mut own = after.clone();
        own.0.retain(|name, _| !files::is_derived(name));
        if own.services() != after.services() {
            after = after.with_only(&own.service_names());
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

/// Warns of an interruption or a reload before any host changes, while it can still be avoided.
fn confirm_site_changes(
    session: &Session,
    edits: &[Edit],
    hosts: &[Host],
    args: &Configure,
) -> Result<(), Failure> {
    let interruptions = edits::interruptions(edits);
    interruptions.iter().for_each(|warning| warn(warning));
    if !interruptions.is_empty() && !args.ssh.dry_run && confirm::may_ask() {
        confirm::prompt("interrupt the site")?;
    }

    let sites: BTreeSet<_> = edits.iter().flat_map(Edit::changed_sites).collect();
    let fronts =
        hosts.iter().filter(|host| sites.iter().any(|it| host.facts.caddy.site(it).is_some()));
    provision::caddy::reload::confirm(session, fronts, !args.ssh.dry_run)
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
