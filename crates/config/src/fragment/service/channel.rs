//! Parses a service's `channel` table.

use std::time::Duration;

use ports::channel::{Address, InvalidAddress};
use toml::Value;

use crate::{
    section::{Field, Section},
    values::{duration, text},
};

pub(crate) struct ChannelFragment {
    pub(crate) url: Field<Address>,
    pub(crate) poll: Field<Duration>,
}

/// The URL is included in each channel event, so its length is limited.
const ADDRESS_LIMIT_BYTES: usize = 512;
const POLL_INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(3600);

pub(crate) fn read(mut section: Section<'_>) -> ChannelFragment {
    let fragment = ChannelFragment {
        url: section.read("url", address),
        poll: section.read("poll", duration(POLL_INTERVALS)),
    };
    section.finish(|_| None);
    fragment
}

fn address(value: &Value) -> Result<Address, String> {
    let text = text(value)?;
    if text.len() > ADDRESS_LIMIT_BYTES {
        return Err(format!("must be at most {ADDRESS_LIMIT_BYTES} bytes long"));
    }
    text.parse().map_err(|error: InvalidAddress| error.to_string())
}
