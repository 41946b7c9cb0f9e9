//! Reasons to refuse a front host, or to warn about it, before anything is changed.

use api::Failure;

use super::Front;
use crate::{
    inspect::{caddy::CADDYFILE, facts::version_number, network::is_public},
    join,
};

const OLDEST_CADDY: [u32; 3] = [2, 6, 0];

/// Returns the warnings. `may_install` is `--install`.
pub(crate) fn check(front: &Front, may_install: bool) -> Result<Vec<String>, Failure> {
    let host = &front.host;
    let mut warnings = Vec::new();
    let caddy = &host.facts.caddy;
    if let Some(other) = caddy.web_servers.iter().find(|name| *name != "caddy" || !caddy.is_running)
    {
        let next = "stop that program, or choose another host: `--front NAME`";
        return Err(host.refusal(
            &format!("{other} listens on port 80 or 443, which Caddy's unit needs"),
            next,
        ));
    }
    let packages = front.packages();
    if !packages.is_empty() && !may_install {
        let cause = format!("it lacks {}", packages.join(" and "));
        return Err(host.refusal(&cause, "add `--install` to get that from its distribution"));
    }
    if let Some(version) = &caddy.version {
        if version_number(version).is_some_and(|number| number < OLDEST_CADDY) {
            return Err(host.refusal(&format!("it has Caddy {version}"), "install 2.6 or later"));
        }
        if !caddy.command.contains(CADDYFILE)
            || caddy.command.contains("--resume")
            || caddy.caddyfile.is_none()
        {
            let next = "give it such a unit, or choose another host: `--front NAME`";
            return Err(
                host.refusal(&format!("it has no caddy.service that runs {CADDYFILE}"), next)
            );
        }
    }
    if caddy.version.is_some() && caddy.restart == "no" && !caddy.needs_drop_in() {
        warnings.push(
            "its Caddy stays down after a crash: add `Restart=on-failure` to the [Service] section with \
             `systemctl edit caddy`"
                .to_owned(),
        );
    }
    let admin_socket_hint = format!(
        "put `admin unix//run/caddy/admin.sock` into the global options of {CADDYFILE}, add `RuntimeDirectory=caddy` to \
         the [Service] section with `systemctl edit caddy`, and restart Caddy"
    );
    match caddy.admin_endpoint() {
        Some("off") => return Err(host.refusal("its Caddy cannot be reloaded, because of `admin off`", &admin_socket_hint)),
        Some(endpoint) if endpoint.starts_with("unix/") => (),
        _ if caddy.caddyfile.is_none() => (),
        _ => warnings.push(format!(
            "every local account, and so every service, can rewrite Caddy's configuration through its admin endpoint: {admin_socket_hint}"
        )),
    }
    let backends =
        front.sites.iter().filter(|site| site.is_requested).flat_map(|site| &site.backends);
    let public: Vec<_> = backends
        .filter(|it| it.host != host.name() && is_public(it.ip))
        .map(|it| &it.host)
        .collect();
    if !public.is_empty() {
        warnings.push(format!(
            "Caddy sends requests to {} as plain HTTP, to public addresses. For new hosts, prefer a private network, with \
             `--address`",
            join(public)
        ));
    }
    Ok(warnings)
}

/// Warns if the user's own Caddy would log every check of an idle port.
pub(crate) fn logged_checks(front: &Front) -> Option<String> {
    const LOGGER: &str = "http.handlers.reverse_proxy.health_checker.active";
    front.host.facts.caddy.caddyfile.as_ref().filter(|text| !text.contains(LOGGER))?;
    Some(format!(
        "Caddy logs each check of an idle port, several times a second. To avoid that, put `exclude {LOGGER}` into a `log default` block in the global options of {CADDYFILE}"
    ))
}
