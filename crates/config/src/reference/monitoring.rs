//! Reference of the `metrics` and `notify` keys.

use super::{DEFAULTS, Key, REQUIRED, key, time};

pub(super) fn keys() -> Vec<Key> {
    vec![
        key(
            "metrics.listen",
            "`IP:PORT`",
            "none",
            "Serves [Prometheus metrics](reference/metrics.md) at `/metrics`, over plain HTTP without authentication. \
             A change needs a restart of the agent.",
        ),
        key(
            "notify.NAME.url_file",
            "absolute path",
            REQUIRED,
            "File that contains the URL of a receiver of [notifications](guide/alerting.md). The leader sends \
             them, so configure all hosts alike. A reload applies all `notify` keys at once.",
        ),
        key(
            "notify.NAME.format",
            "`\"slack\"` or `\"webhook\"`",
            REQUIRED,
            "A message for Slack's incoming webhooks, or signed JSON.",
        ),
        key(
            "notify.NAME.secret_file",
            "absolute path",
            "required for `\"webhook\"`",
            "File that contains the signing secret.",
        ),
        key(
            "notify.NAME.events",
            "list of strings",
            "all",
            "Events to send: `\"needs_person\"` (a [blocker](guide/holds.md) needs action), `\"ended\"` (a rollout \
             has ended) and `\"service_down\"` (no host of a service serves).",
        ),
        key(
            "notify.NAME.after",
            "0s to 24h",
            time(DEFAULTS.notify_after),
            "How long a blocker or an outage must last before it is reported.",
        ),
    ]
}
