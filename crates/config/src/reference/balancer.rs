//! Reference of the `balancer` keys.

use super::{Key, REQUIRED, key, time};
use crate::settings::DEFAULTS;

pub(super) fn keys() -> Vec<Key> {
    let kind = key(
        "service.NAME.balancer.kind",
        "`\"check\"`, `\"program\"` or `\"aws\"`",
        "required in `balancer`",
        "How the agent [drains and admits](guide/load-balancers.md) the service. `check`: by answering the balancer's health \
         checks. `program`: by running `balancer.command`. `aws`: through Elastic Load Balancing.",
    );
    std::iter::once(kind).chain(check()).chain(others()).collect()
}

fn check() -> Vec<Key> {
    let required = "required for `\"check\"`";
    vec![
        key(
            "service.NAME.balancer.port",
            "1 to 65535",
            required,
            "Port on which the host answers the balancer's health checks.",
        ),
        key(
            "service.NAME.balancer.address",
            "IP",
            "the service's `address`",
            "For `\"check\"`: address on which it answers them. May be `0.0.0.0` or `::`.",
        ),
        key(
            "service.NAME.balancer.interval",
            "100ms to 5m",
            required,
            "Time between two checks, as set in the balancer.",
        ),
        key(
            "service.NAME.balancer.fall",
            "1 to 20",
            required,
            "Failed checks after which the balancer stops sending requests, as set in the balancer.",
        ),
        key(
            "service.NAME.balancer.rise",
            "1 to 20",
            required,
            "Passed checks after which it sends requests, as set in the balancer.",
        ),
        key(
            "service.NAME.balancer.drain",
            "0s to 1h",
            time(DEFAULTS.drain),
            "For `\"check\"`: longest wait for requests in flight. The wait ends early when the service has no connection left.",
        ),
        key(
            "service.NAME.balancer.from",
            "list of addresses or networks",
            "this host",
            "For `\"check\"`: where the balancer's checks come from. Other clients are answered, but not counted.",
        ),
    ]
}

fn others() -> Vec<Key> {
    vec![
        key(
            "service.NAME.balancer.command",
            "list of strings",
            "required for `\"program\"`",
            "The program that drains and admits targets, and its first arguments. It runs as the agent's user, without a shell.",
        ),
        key(
            "service.NAME.balancer.timeout",
            "100ms to 1m",
            time(DEFAULTS.program_timeout),
            "For `\"program\"`: time limit of one run.",
        ),
        key(
            "service.NAME.balancer.target_groups",
            "list of tables",
            "required for `\"aws\"`",
            "Target groups to register the host in, all in one region. The host must be in service in all of them. \
             Each group's target type decides whether it registers by instance id or by address.",
        ),
        key(
            "service.NAME.balancer.target_groups[].arn",
            "ARN",
            REQUIRED,
            "`arn:aws:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/ID`.",
        ),
        key(
            "service.NAME.balancer.target_groups[].port",
            "1 to 65535",
            "`port`",
            "Port to register, if it is not the service's `port`. Further instances use the following ports.",
        ),
    ]
}
