//! The cases that a run without options need not hit. `names` maps each label to the enum variant
//! that it counts.

use super::Group;

/// Cases that coverage does not require, with the reason: they cannot occur here, or need too many
/// seeds.
pub(crate) const UNMET: &[(Group, &str, &str)] = &[
    (Group::Command, "give way", NO_RECOVERIES),
    (Group::Step, "swap in", "about once in 2000 seeds"),
    (Group::Request, "remove", NO_RECOVERIES),
    (Group::Report, "removal", NO_RECOVERIES),
    (Group::Request, "reboot", NO_SYSTEMS),
    (Group::Request, "allow level", NO_SYSTEMS),
    (Group::Report, "system", NO_SYSTEMS),
    (Group::Halt, "wrong system", NO_SYSTEMS),
    (Group::Halt, "trial", NO_SYSTEMS),
    (Group::Hold, "system", NO_SYSTEMS),
    (Group::Command, "gates", NO_GATES),
    (Group::Request, "gates", NO_GATES),
    (Group::Request, "quarantine", NO_GATES),
    (Group::Step, "gates", NO_GATES),
    (Group::Halt, "alarm", NO_GATES),
    (Group::Hold, "gates", NO_GATES),
    (Group::Item, "gates", NO_GATES),
    (Group::Request, "record restore", NO_ADVICE),
    (Group::Request, "retry migration", NO_ADVICE),
    (Group::Hold, "service_stopped", NO_ADVICE),
    (Group::Hold, "contract_pending: not scheduled", NO_ADVICE),
    (Group::Item, "urgent rollback", "simulated only with --fast"),
    (Group::Item, "incident", NO_ADVICE),
    (Group::Command, "job", NO_JOBS),
    (Group::Request, "job", NO_JOBS),
    (Group::Report, "job", NO_JOBS),
    (Group::Item, "job", NO_JOBS),
    (Group::Item, "recovery", NO_RECOVERIES),
    (Group::Command, "choose", NO_RECOVERIES),
    (Group::Report, "disk", NO_RECOVERIES),
    (Group::Hold, "disk_ahead", NO_RECOVERIES),
    (Group::Hold, "database_migrated", NO_RECOVERIES),
    (Group::Hold, "job_running", NO_JOBS),
    (Group::Hold, "job_host_silent", NO_JOBS),
    (Group::Step, "fail probation", NO_PROBATION),
    (Group::Hold, "probation", NO_PROBATION),
    (Group::Item, "move data", NO_DATA),
    (Group::Request, "move data", NO_DATA),
    (Group::Hold, "data_host_lost", NO_DATA),
    (Group::Item, "outage", NO_PROBATION),
    (
        Group::Report,
        "data missing",
        "disks do not go back, so only an outdated assignment causes it",
    ),
    (Group::Report, "data restore", "the agent sends it, not the host machine"),
    (Group::Report, "hung", "no release sets restart_if_hung"),
    (Group::Command, "log reverted", "the log has no replicas"),
    (Group::Command, "set origin", "hosts are in no Auto Scaling group"),
    (Group::Command, "set lost", "commands over SSH are not simulated"),
    (Group::Command, "outbox", "no host sends notifications"),
    (Group::Command, "ban", NO_GATES),
    (Group::Command, "lift ban", NO_GATES),
    (Group::Command, "key", NO_TLS),
    (Group::Command, "require tls", NO_TLS),
    (Group::Refusal, "not allowed", NO_TLS),
    (Group::Refusal, "denied", NO_GATES),
    (Group::Refusal, "second key", NO_TLS),
    (Group::Request, "break migration lock", "operators break the grant that they were shown"),
    (Group::Request, "sign", "no host requires signatures"),
    (Group::Hold, "unsigned", "no host requires signatures"),
    (Group::Refusal, "agent too old", "all agents are of one build"),
    (Group::Refusal, "budget", AVOIDED_BY_PLANNER),
    (Group::Refusal, "gives way", NO_RECOVERIES),
    (Group::Refusal, "host not free", "once in 2000 seeds"),
    (Group::Refusal, "migration locked", AVOIDED_BY_PLANNER),
    (Group::Refusal, "no free slot", AVOIDED_BY_PLANNER),
    (Group::Refusal, "not migrated", AVOIDED_BY_PLANNER),
    (Group::Refusal, "not staged", AVOIDED_BY_PLANNER),
    (Group::Refusal, "reason missing", "simulated operators always give a reason"),
    (
        Group::Refusal,
        "terminated",
        "needs an enrolment that is still in flight when the cloud reports its host as terminated",
    ),
    (
        Group::Refusal,
        "unknown service",
        "needs a request before a host has enrolled: four times in 2000 seeds",
    ),
    (Group::Halt, "set back", "twice in 2000 seeds"),
    (Group::Phase, "granted", "a host's own change begins with draining"),
    (
        Group::Hold,
        "migration_failed",
        "needs a migration that fails only on a joiner: not in 2000 seeds",
    ),
];

const NO_SYSTEMS: &str = "system releases are simulated only with --systems";
const NO_GATES: &str = "gates are simulated only with --gates";
const NO_ADVICE: &str = "database incidents are simulated only with --advice";
const NO_JOBS: &str = "jobs are simulated only with --cron";
const NO_RECOVERIES: &str = "lost logs and removals are simulated only with --recoveries";
const NO_DATA: &str = "data hosts are simulated only with --data";
const NO_PROBATION: &str = "probations are simulated only with --probation";
const NO_TLS: &str = "connections and their keys are not simulated";

const AVOIDED_BY_PLANNER: &str =
    "the planner applies the fleet machine's rules, and an outdated plan is refused as a whole";
