//! Lets each front host of a site get its own certificate, whichever of them the CA reaches.
//!
//! Only ACME's HTTP challenge can be forwarded between front hosts. The TLS challenge stays enabled
//! all the same: if it fails, Caddy tries HTTP at once, and disabling it would replace Caddy's
//! default issuers, whose certificates the site may be using.

use std::net::SocketAddr;

use model::HostId;

use super::FrontSite;
use crate::{join, options::Destination};

/// Another front host of the same site.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) host: HostId,
    /// Port 80 at its address in the fleet.
    pub(crate) address: SocketAddr,
    pub(crate) ssh: Destination,
    /// This run adds the site to this peer.
    pub(crate) is_new: bool,
    /// Its Caddy already runs a site, so only a firewall would refuse a connection.
    pub(crate) is_listening: bool,
}

/// The Caddyfile block for port 80. Empty without peers.
pub(super) fn block(site: &FrontSite) -> String {
    if site.peers.is_empty() {
        return String::new();
    }
    let names = join(site.site.domains.iter().map(|name| format!("http://{name}")));
    let peers =
        site.peers.iter().map(|peer| peer.address.to_string()).collect::<Vec<_>>().join(" ");
    format!(
        "
# Caddy answers its own ACME challenges before any route, and asks the other front hosts for the rest.
# A host that does not know the answer closes the connection, so that another one is tried.
{names} {{
	@forwarded header Deployinator-Challenge 1
	route {{
		abort @forwarded
		reverse_proxy /.well-known/acme-challenge/* {peers} {{
			header_up Deployinator-Challenge 1
			lb_retries 12
			transport http {{
				dial_timeout 500ms
			}}
		}}
		redir https://{{host}}{{uri}} 308
	}}
}}
"
    )
}
