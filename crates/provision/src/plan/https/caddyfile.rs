//! The Caddyfile of one site.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use super::{Backend, features};
use crate::{
    inspect::caddy::SITES_DIR,
    join,
    record::site::{Hold, Site},
};

/// Without buffering, Caddy 2.6 closes a request's body when a host refuses the connection, and
/// cannot try another host. Later versions need it too: they can cut off a response that arrives
/// while they still stream the request.
const BUFFER_SMALL_BODIES: &str =
    "\t# Keep bodies below 100 kB in memory, so that they can go to another host.
\t@small header_regexp Content-Length ^[0-9]{1,5}$
\tvars @small body {http.request.body}
";

/// Directives such as `basicauth` refuse a request with an error, which must not become the
/// maintenance page. The proxy can report the refusal of `request_body` as its own failure.
const PASS_REFUSALS: &str = "\t\t@failed expression `{http.error.status_code} >= 500 && !{http.error.message}.contains('request body too large')`
\t\t@large expression `{http.error.message}.contains('request body too large')`
\t\trespond @large \"Request Entity Too Large\" 413
\t\t@refused expression `{http.error.status_code} < 500`
\t\trespond @refused \"{http.error.status_text}\" {http.error.status_code}
";

/// Lets any request wait as long as no host was tried. By itself, Caddy 2.6 holds only GETs. A
/// refused connection is always retried.
const RETRY_UNSENT: &str = "\t\tlb_retry_match {
\t\t\texpression `{http.reverse_proxy.upstream.hostport} == null`
\t\t}
";

/// Caddy's default, which any other matcher turns off.
const RETRY_GETS: &str = "\t\tlb_retry_match {\n\t\t\tmethod GET\n\t\t}\n";

/// `files` are those beside it. `is_recent` is whether Caddy is 2.9 or later.
pub(super) fn site(
    site: &Site,
    backends: &[Backend],
    files: &BTreeMap<String, String>,
    is_recent: bool,
) -> String {
    let mut tls = String::new();
    if let Some(directory) = &site.acme_directory {
        let file = site.root_file();
        let root = files.contains_key(&file).then(|| format!("\t\tca_root {SITES_DIR}/{file}\n"));
        tls = format!("\ttls {{\n\t\tca {directory}\n{}\t}}\n", root.unwrap_or_default());
    }
    let (refusals, failed) =
        if site.features.has_directives { (PASS_REFUSALS, " @failed") } else { ("", "") };
    format!(
        r#"{first_line}
# "deployinator setup" rewrites this file.
{domains} {{
{tls}{features}{BUFFER_SMALL_BODIES}{proxy}
	handle_errors {{
{host}{refusals}		method GET
		rewrite * /{page}
		request_header -If-Modified-Since
		request_header -If-None-Match
		request_header -Range
		header Cache-Control no-store
		header{failed} Retry-After 30
		header{failed} Deployinator-Maintenance 1
		root * {SITES_DIR}
		file_server {{
			status 503
		}}
	}}
}}
"#,
        first_line = site.first_line(),
        domains = join(&site.domains),
        features = features::in_site(site, is_recent),
        proxy = proxy(site, backends, is_recent),
        host = features::lower_case_host(site, "\t\t"),
        page = site.page_file(),
    )
}

/// Whether two site files differ only in refinements that earlier releases lack. Those wait for the
/// site's next reload, because a reload closes connections.
pub(super) fn is_equivalent(old: &str, new: &str) -> bool {
    const REFINEMENTS: [&str; 6] =
        ["# Keep", "@small", "vars @small", "request_header Host (?i)", "@large", "respond @large"];
    let is_essential = |line: &&str| {
        !line.starts_with("@failed") && !REFINEMENTS.iter().any(|it| line.starts_with(it))
    };
    let texts = [old, new].map(|text| text.replace(RETRY_UNSENT, "").replace(RETRY_GETS, ""));
    let [old, new] = texts.each_ref().map(|text| text.lines().map(str::trim).filter(is_essential));
    old.eq(new)
}

fn proxy(site: &Site, backends: &[Backend], is_recent: bool) -> String {
    let Some(Backend { check, .. }) = backends.first() else { return "\terror 503".to_owned() };
    let mut upstreams = Vec::new();
    let mut names = Vec::new();
    for Backend { ip, ports, .. } in backends {
        for (index, port) in ports.iter().enumerate() {
            let spelled = spelling(*ip, index).filter(|_| !is_recent && ports.len() > 1);
            upstreams.push(
                spelled
                    .as_ref()
                    .map_or(SocketAddr::new(*ip, *port).to_string(), |it| format!("{it}:{port}")),
            );
            names.extend(spelled.map(|it| format!("{it}={port}")));
        }
    }
    let health_options = if is_recent {
        format!(
            "\t\thealth_fails {}\n\t\thealth_passes {}\n\t\thealth_headers {{\n\t\t\tTarget {{http.reverse_proxy.active.target_upstream}}\n\t\t}}\n",
            check.fall, check.rise
        )
    } else if names.is_empty() {
        String::new()
    } else {
        format!(
            "\t\t# This Caddy cannot name the port that it checks. So each port has its own spelling of the host's address.\n\
             \t\thealth_headers {{\n\t\t\tTargets \"{}\"\n\t\t}}\n",
            names.join(" ")
        )
    };

    // During a long hold, a GET that crashes the service would crash it again after each restart.
    // Go's HTTP client also repeats a GET by itself, if it fails on a reused connection.
    let (hold, retry_gets, keepalive) = match site.features.hold {
        Some(hold) => (hold, "", "off"),
        None => (Hold::DEFAULT, RETRY_GETS, "1s"),
    };
    let headers = features::in_proxy(site);

    // `keepalive` is short because idle connections would prolong each drain. `dial_timeout` is
    // shorter than `lb_try_duration`, which leaves time to try another host.
    format!(
        "\treverse_proxy {} {{
		health_uri /
		health_port {}
		health_interval {}ms
{health_options}{headers}		lb_try_duration {hold}
{RETRY_UNSENT}{retry_gets}		transport http {{
			dial_timeout 1s
			keepalive {keepalive}
		}}
	}}",
        upstreams.join(" "),
        check.listen.port(),
        check.interval.as_millis(),
    )
}

/// The `index`th way to write `ip` in a URL, if there are that many. All but the first are in IPv6
/// notation, with different numbers of leading zeros. Before Caddy 2.9, the spelling tells a host
/// which port a health check is for.
fn spelling(ip: IpAddr, index: usize) -> Option<String> {
    let (address, mut remaining) = match ip {
        IpAddr::V4(ip) if index == 0 => return Some(ip.to_string()),
        IpAddr::V4(ip) => (ip.to_ipv6_mapped(), index - 1),
        IpAddr::V6(ip) => (ip, index),
    };
    let groups = address.segments().map(|group| {
        let digits = format!("{group:x}");
        let widths = 5 - digits.len();
        let zeros = remaining % widths;
        remaining /= widths;
        "0".repeat(zeros) + &digits
    });
    (remaining == 0).then(|| format!("[{}]", groups.join(":")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_spellings_differ_and_mean_the_same_address() {
        for ip in ["10.0.0.1", "fd00::1"].map(|it| it.parse::<IpAddr>().unwrap()) {
            let all: BTreeSet<String> =
                (0..200).map(|index| spelling(ip, index).unwrap()).collect();
            assert_eq!(all.len(), 200);
            assert!(
                all.iter().all(|it| it
                    .trim_matches(['[', ']'])
                    .parse::<IpAddr>()
                    .unwrap()
                    .to_canonical()
                    == ip)
            );
        }
        assert_eq!(spelling("2001:1db8:1111:2222:3333:4444:5555:6666".parse().unwrap(), 1), None);
    }
}
