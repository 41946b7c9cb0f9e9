//! Reference of the `balancer` keys.

use super::{Key, REQUIRED, key};

pub(super) fn keys() -> Vec<Key> {
    vec![
        key(
            "service.NAME.balancer.kind",
            "`\"local\"` or `\"aws\"`",
            "required in `balancer`",
            "Type of load balancer. `aws`: Elastic Load Balancing target groups. `local`: the test balancer inside \
             `deployinator-demo`. For [HAProxy or nginx](guide/held-socket.md#behind-haproxy-or-nginx), omit \
             `balancer`.",
        ),
        key(
            "service.NAME.balancer.url",
            "`http://HOST:PORT`",
            "required for `\"local\"`",
            "For `\"local\"`: address of the balancer's API.",
        ),
        key("service.NAME.balancer.group", "name", "`NAME`", "For `\"local\"`: name of the target group."),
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
