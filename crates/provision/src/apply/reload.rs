//! Changes the files of a running Caddy: warns, checks, reloads, and restores the old files after a
//! failure.

use std::collections::BTreeMap;

use api::Failure;
use atomicfile::PUBLIC;

use super::edits::apply_or_restore;
use crate::{
    Request, Session,
    inspect::{
        caddy::{Adapted, CADDYFILE, Caddy, SITES_DIR},
        facts::Host,
    },
    record::site::Site,
    ssh::request::Action,
};

/// Warns, at most once per command, if reloading Caddy on this host could do more harm than closing
/// connections. Before 2.9, Caddy sends an unmasked, and therefore invalid, WebSocket close frame
/// to the backend. Returns whether that may affect a connection that is open now.
pub fn warn(session: &Session, host: &Host) -> bool {
    let caddy = &host.facts.caddy;
    let has_sites = caddy.sites().next().is_some() || !caddy.is_ours();
    if !caddy.is_running || !has_sites || caddy.is_recent() {
        return false;
    }
    session.warn(&format!(
        "{}: when this Caddy reloads, it sends an invalid frame to the application behind each open WebSocket, on \
         all sites. That can crash one that does not handle socket errors. Caddy 2.9 or later avoids it",
        host.name()
    ));
    caddy.sites().flat_map(|site| site.ports).any(|port| caddy.peer_ports.contains(&port))
}

/// Prints the reload warnings of these hosts. If open connections are at risk and `may_ask` is set,
/// asks the user for confirmation.
pub fn confirm<'a>(
    session: &Session,
    hosts: impl IntoIterator<Item = &'a Host>,
    may_ask: bool,
) -> Result<(), Failure> {
    let mut is_in_use = false;
    for host in hosts {
        is_in_use |= warn(session, host);
    }
    if is_in_use && may_ask { session.confirm("reload Caddy") } else { Ok(()) }
}

/// Directives may have passwords, so only root and Caddy may read them.
pub fn protect_directives(session: &Session, host: &Host) -> Result<(), Failure> {
    let report = session.run(&host.ssh, "protect the directives", &[Request::ProtectSites])?;
    if report.get("unprotected").is_some() {
        session.warn(&format!(
            "{}: every account may be able to read the directives in {SITES_DIR}. Give caddy.service a fixed User with its own Group, and run `deployinator setup`",
            host.name()
        ));
    }
    Ok(())
}

/// Removes all sites that `setup` manages, with their logs. Also uninstalls Caddy if `setup`
/// installed it and it serves nothing else.
pub fn remove_sites(session: &Session, host: &Host) -> Result<(), Failure> {
    let caddy = &host.facts.caddy;
    if !caddy.imports_sites() && caddy.sites().next().is_none() && !caddy.is_reload_due {
        return Ok(());
    }
    if !caddy.is_ours() {
        return load(session, host, &caddy.other_files(), false).map(drop);
    }
    let requests =
        [Request::Schedule(Action::ReloadCaddy), Request::UninstallCaddy, Request::CaddyReloaded];
    session.run(&host.ssh, "uninstall Caddy", &requests)?;
    Ok(())
}

/// Makes `files` the content of the sites folder, and reloads Caddy. With `starts`, a stopped Caddy
/// is started.
pub(crate) fn load(
    session: &Session,
    host: &Host,
    files: &BTreeMap<String, String>,
    starts: bool,
) -> Result<Adapted, Failure> {
    let caddy = &host.facts.caddy;
    let after = Caddy { files: files.clone(), ..Caddy::default() };
    warn(session, host);
    let import = |is_wanted| if is_wanted { Request::ImportSites } else { Request::RemoveImport };
    // If Caddy rejects the new files, it keeps running with its old configuration, but its next
    // start would fail. So the old files are restored after a failure.
    let mut restore = replace_files(files, &caddy.files);
    restore.push(import(caddy.imports_sites()));
    let attempt = |change: &[Request<'_>], last: Option<Request<'static>>| {
        let undo: Vec<_> = restore.iter().cloned().chain(last).collect();
        apply_or_restore(session, host, "Caddy configuration", change, &undo).map_err(|failure| {
            Failure { next: failure.next.or_else(|| Some(advice(host, &after))), ..failure }
        })
    };

    let mut write = vec![Request::Schedule(Action::ReloadCaddy)];
    write.extend(replace_files(&caddy.files, files));
    let has_sites = after.sites().next().is_some();
    write.push(import(has_sites || (caddy.imports_sites() && !files.is_empty())));
    // Skip the check when removing the last site from a stopped Caddy: an error in the user's own
    // files must not prevent that removal.
    write.extend((has_sites || caddy.is_running).then_some(Request::CheckCaddy));
    let nothing_due = (!caddy.is_reload_due).then_some(Request::CaddyReloaded);
    let adapted = Adapted::parse(&attempt(&write, nothing_due.clone())?);

    // A site that was broken before must not block changes of the others.
    if let Some(Site { service, .. }) =
        after.sites().find(|it| adapted.lacks_proxy(it) && !caddy.adapted.lacks_proxy(it))
    {
        let undo: Vec<_> = restore.iter().cloned().chain(nothing_due).collect();
        session.run(&host.ssh, "restore the Caddy configuration", &undo)?;
        let text = format!(
            "the directives of {service} close the site's block, so it would lose its proxy\n  {} keeps its old Caddy configuration",
            host.name()
        );
        let next = format!("remove the extra `}}`; other sites belong in {CADDYFILE}");
        return Err(Failure::failed(text, &next));
    }

    attempt(
        &[Request::ReloadCaddy { starts }, Request::CaddyReloaded],
        Some(Request::EndCaddyReload),
    )?;
    Ok(adapted)
}

/// The requests that turn the files `from` into `to`. Caddy may restart after any request, so they
/// are ordered such that a `.caddy` file never refers to a missing file: it is written last, and
/// removed first.
fn replace_files<'a>(
    from: &BTreeMap<String, String>,
    to: &'a BTreeMap<String, String>,
) -> Vec<Request<'a>> {
    let mut requests = Request::replace_files(SITES_DIR, PUBLIC, from, to);
    requests.sort_by_key(|request| match request {
        Request::Write { path, .. } => (false, path.ends_with(".caddy")),
        Request::Remove(path) => (true, !path.ends_with(".caddy")),
        _ => (true, true),
    });
    requests
}

fn advice(host: &Host, after: &Caddy) -> String {
    let caddyfile = format!("correct {CADDYFILE} on {}", host.name());
    if after.sites().any(|site| site.features.has_directives) {
        format!(
            "pass corrected directives with `deployinator setup --service NAME --directives FILE`, or {caddyfile}"
        )
    } else {
        caddyfile
    }
}
