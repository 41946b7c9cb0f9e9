//! The directives for a site's optional features. All of them work in Caddy 2.6, and need no global
//! option.

use crate::{
    inspect::caddy::{SITES_DIR, access_log},
    options::{Domain, TrustedProxy},
    record::site::Site,
};

/// Published at <https://www.cloudflare.com/ips/>.
const CLOUDFLARE: &str = "103.21.244.0/22 103.22.200.0/22 103.31.4.0/22 104.16.0.0/13 104.24.0.0/14 108.162.192.0/18 \
    131.0.72.0/22 141.101.64.0/18 162.158.0.0/15 172.64.0.0/13 173.245.48.0/20 188.114.96.0/20 190.93.240.0/20 \
    197.234.240.0/22 198.41.128.0/17 2400:cb00::/32 2405:8100::/32 2405:b500::/32 2606:4700::/32 2803:f800::/32 \
    2a06:98c0::/29 2c0f:f248::/32";

/// Listed explicitly, because Caddy's default compresses all of `text/*`, which includes event
/// streams.
const COMPRESSED_TYPES: [&str; 13] = [
    "text/html",
    "text/css",
    "text/csv",
    "text/plain",
    "text/javascript",
    "text/xml",
    "application/javascript",
    "application/json",
    "application/xml",
    "application/atom+xml",
    "application/rss+xml",
    "application/wasm",
    "image/svg+xml",
];

/// The lines for the site's block.
pub(super) fn in_site(site: &Site, is_recent: bool) -> String {
    let features = &site.features;
    let mut text: String =
        site.redirects().enumerate().map(|(index, (from, to))| redirect(index, from, to)).collect();
    text.extend(features.has_access_log.then(|| log(site)));
    text += &lower_case_host(site, "\t");
    text.extend(features.compresses.then(|| compression(is_recent)));
    text.extend(
        (!features.trusted_proxies.is_empty()).then(|| visitor_address(&features.trusted_proxies)),
    );
    text.extend(
        features
            .has_directives
            .then(|| format!("\timport {SITES_DIR}/{}\n", site.directives_file())),
    );
    text
}

/// The lines for its `reverse_proxy` block.
pub(super) fn in_proxy(site: &Site) -> &'static str {
    if site.features.trusted_proxies.is_empty() {
        ""
    } else {
        "\t\theader_up X-Forwarded-For {vars.visitor}\n"
    }
}

fn redirect(index: usize, from: &Domain, to: &Domain) -> String {
    format!(
        "	@deployinator_redirect_{index} {{
		host {from}
		not path /.well-known/acme-challenge/*
	}}
	redir @deployinator_redirect_{index} https://{to}{{uri}} 308
"
    )
}

/// The `log` directive. It omits all headers and the query, because they may contain credentials.
fn log(site: &Site) -> String {
    format!(
        r#"	log {{
		output file {} {{
			roll_size 10MiB
			roll_keep 2
			roll_uncompressed
		}}
		format filter {{
			wrap json
			fields {{
				request>uri regexp \?.* ""
				request>headers delete
				request>tls delete
				resp_headers delete
				user_id delete
			}}
		}}
	}}
"#,
        access_log::path(&site.service)
    )
}

/// Caddy routes a domain in any case, but logs it to the unfiltered journal unless it matches
/// exactly.
pub(super) fn lower_case_host(site: &Site, indent: &str) -> String {
    let line = |domain: &Domain| {
        let pattern = domain.to_string().replace('.', r"\.");
        format!("{indent}request_header Host (?i)^{pattern} {domain}\n")
    };
    site.served_domains().filter(|_| site.features.has_access_log).map(line).collect()
}

fn compression(is_recent: bool) -> String {
    let types =
        COMPRESSED_TYPES.map(|name| format!("\t\t\theader Content-Type {name}*\n")).concat();
    // An older Caddy does not flush its compressor, so it would hold back any streamed response.
    let length = if is_recent { "" } else { "\t\t\theader Content-Length *\n" };
    format!(
        "	@deployinator_compress {{
		not header Accept *text/event-stream*
		not header Range *
		not header Upgrade *
	}}
	encode @deployinator_compress zstd gzip {{
		match {{
{types}{length}		}}
	}}
"
    )
}

/// The directives that take the visitor's address from `X-Forwarded-For`. Only the last entry is
/// trusted, because the proxy appends that one to any that the visitor has sent.
fn visitor_address(proxies: &[TrustedProxy]) -> String {
    let networks = proxies.iter().map(|proxy| match proxy {
        TrustedProxy::Cloudflare => CLOUDFLARE.to_owned(),
        TrustedProxy::Network(network) => network.to_string(),
    });
    format!(
        r#"	@deployinator_direct not remote_ip {}
	request_header @deployinator_direct -X-Forwarded-For
	request_header @deployinator_direct -CF-Connecting-IP
	request_header @deployinator_direct -True-Client-IP
	request_header @deployinator_direct -X-Real-IP
	request_header @deployinator_direct -Forwarded
	route {{
		request_header X-Forwarded-For "{{remote_host}},{{header.X-Forwarded-For}}"
		request_header X-Forwarded-For "^(?:.*[, ])?([^, ]+)[, ]*$" "$1"
		vars visitor {{header.X-Forwarded-For}}
	}}
"#,
        networks.collect::<Vec<_>>().join(" ")
    )
}
