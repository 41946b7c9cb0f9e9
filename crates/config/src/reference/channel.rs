//! Reference of the `channel` keys.

use super::{DEFAULTS, Key, key, time};

pub(super) fn keys() -> Vec<Key> {
    vec![
        key(
            "service.NAME.channel.url",
            "`s3://BUCKET/KEY`, `https://`, `http://` or `file:/PATH`",
            "required in `channel`",
            "The [file in which CI names the release to deploy](reference/ci.md#channels). `s3://` accepts `?region=REGION`, \
             and needs the AWS build. `http://` needs `transport.insecure`, except on loopback.",
        ),
        key(
            "service.NAME.channel.poll",
            "100ms to 1h",
            time(DEFAULTS.channel_poll),
            "How often the leader reads the channel. After errors it backs off, up to a minute.",
        ),
    ]
}
