//! Validates a service's channel.

use std::net::IpAddr;

use ports::channel::Address;

use super::check_plaintext;
use crate::{
    fragment::service::ChannelFragment,
    problem::Sink,
    settings::{Channel, DEFAULTS},
};

pub(crate) fn channel(
    fragment: ChannelFragment,
    is_plaintext_refused: bool,
    sink: &Sink,
) -> Option<Channel> {
    if let Some((Address::Http(web), location)) = fragment.url.present()
        && is_plaintext_refused
        && !web.host().eq_ignore_ascii_case("localhost")
    {
        match web.host().parse::<IpAddr>() {
            Ok(ip) => check_plaintext(ip, location, sink),
            Err(_) => sink.at(
                location,
                "must be https, or a loopback address or localhost: an attacker on the network could choose \
                 the release; on a trusted network, set transport.insecure = true",
            ),
        }
    }
    let url = fragment.url.required(sink);
    let poll = fragment.poll.or(DEFAULTS.channel_poll);
    Some(Channel { url: url?, poll: poll? })
}
