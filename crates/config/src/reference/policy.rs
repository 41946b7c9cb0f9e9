//! Reference of the policy keys.

use model::policy::{ContractAfter, DEFAULTS as POLICY, MigratePer, OnFailure};

use super::{Key, code, gates, key, quoted, time};

const SHARE: &str = "1 to 10000, or `\"1%\"` to `\"100%\"`";

pub(super) fn policy() -> Vec<Key> {
    let on_failure = match POLICY.on_failure {
        OnFailure::Rollback => "rollback",
        OnFailure::Pause => "pause",
    };
    let mut keys = vec![
        key(
            "max_unavailable",
            SHARE,
            code(POLICY.max_unavailable),
            "Maximum number of hosts out of service. No host is taken out if that would exceed it. A percentage \
             rounds down, to at least 1.",
        ),
        key("canary", "1 to 10000", code(POLICY.canary), "Hosts in the first wave."),
        key(
            "wave",
            SHARE,
            POLICY.wave.map_or("all".to_owned(), code),
            "Hosts in each later wave. By default, all remaining hosts. A percentage rounds up.",
        ),
        key(
            "order",
            "`\"name\"` or `\"zone\"`",
            quoted("name"),
            "Order of the hosts. With `\"zone\"`, one zone finishes before the next begins.",
        ),
        key(
            "after_canary",
            "`\"rolling\"` or `\"together\"`",
            quoted("rolling"),
            "With `\"together\"`, hosts that stay in service [change at once](reference/rollouts.md#change-hosts-together) after the canary, and in rollbacks.",
        ),
        key(
            "soak",
            "0s to 1day",
            time(POLICY.soak),
            "How long an updated host must stay in service before it releases its slot.",
        ),
        key(
            "wave_soak",
            "0s to 1day",
            time(POLICY.wave_soak),
            "How long a whole wave must stay in service before the next one starts.",
        ),
        key(
            "probation",
            "0s to 1day",
            time(POLICY.probation),
            "How long after a push the fleet [rolls it back by itself](guide/rollback.md#probation), if it keeps crashing or hangs.",
        ),
        key(
            "failure_tolerance",
            "0 to 10000",
            code(POLICY.failure_tolerance),
            "Number of hosts on which the release may fail without failing the rollout.",
        ),
        key(
            "on_failure",
            "`\"rollback\"` or `\"pause\"`",
            quoted(on_failure),
            "Roll back to the last completed release, or halt for an operator.",
        ),
        key(
            "rollback_parallel",
            "1 to 10000",
            code(POLICY.rollback_parallel),
            "Slots of a rollback. It speeds up hosts that are already out of service; `max_unavailable` still limits the others.",
        ),
    ];
    keys.extend(policy_waits());
    keys.extend(database());
    keys.extend(gates::gate());
    keys.extend(gates::alarm());
    keys
}

fn policy_waits() -> Vec<Key> {
    let migrate = match POLICY.migrate {
        MigratePer::Fleet => "fleet",
        MigratePer::Host => "host",
    };
    let deadlines = POLICY.deadlines;
    let deadline = "1s to 1day";
    vec![
        key(
            "settle",
            "0s to 1day",
            time(POLICY.settle),
            "Delay between the end of the drain and stopping the old process. At most 5 s for a release that has \
             failed or is rolled back.",
        ),
        key(
            "stop_grace",
            "0s to 1h",
            time(POLICY.stop_grace),
            "Time between the stop signal and SIGKILL.",
        ),
        key(
            "beside",
            "boolean",
            code(POLICY.beside),
            "With `false`, the old release stops first, even on hosts with a [second port](guide/blue-green.md).",
        ),
        key(
            "migrate.per",
            "`\"fleet\"` or `\"host\"`",
            quoted(migrate),
            "Whether `bin/migrate` runs once per release and service, or once on each host.",
        ),
        key(
            "deadlines.stage",
            deadline,
            time(deadlines.stage),
            "Time limit for staging the release on all hosts.",
        ),
        key(
            "deadlines.migrate",
            deadline,
            time(deadlines.migrate),
            "Time limit for each of `before_migrate`, `bin/migrate` and `bin/contract`.",
        ),
        key(
            "deadlines.drain",
            deadline,
            time(deadlines.drain),
            "Time limit for the drain; after it the host rejoins the balancer. Raised to a target group's \
             deregistration delay plus 30 s if that is longer.",
        ),
        key(
            "deadlines.healthy",
            deadline,
            time(deadlines.healthy),
            "Time limit from process start until the probe passes.",
        ),
        key(
            "deadlines.join",
            deadline,
            time(deadlines.join),
            "Time limit from registration until the balancer reports the host in service.",
        ),
    ]
}

fn database() -> [Key; 3] {
    let contract_after = match POLICY.contract_after {
        ContractAfter::Wait(wait) => time(wait),
        ContractAfter::Manual => quoted("manual"),
    };
    [
        key(
            "downtime",
            "boolean",
            code(POLICY.downtime),
            "Stop all hosts before a push's migration. Never applies to a restart or a rollback.",
        ),
        key(
            "contract_after",
            "0s to 90days, or `\"manual\"`",
            contract_after,
            "Time from the end of a rollout to its [`bin/contract`](guide/migrations.md).",
        ),
        key(
            "schema_of",
            "service name",
            "none".to_owned(),
            "A service whose database this one uses. To separate them again, set the service's own name.",
        ),
    ]
}
