//! The name and help text of every metric. docs/reference/metrics.md lists them with their labels.

/// A counter if its name ends in `_total`, otherwise a gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
}

/// Declares constants whose doc comments are their help texts.
macro_rules! metrics {
    ($(#[doc = $help:literal] $constant:ident = $name:literal;)+) => {$(
        #[doc = $help]
        pub(super) const $constant: Metric = Metric { name: $name, help: $help.trim_ascii() };
    )+};
}

// From every agent.
metrics! {
    /// Always 1.
    BUILD_INFO = "deployinator_build_info";
    /// Start time of the agent.
    PROCESS_START_TIME = "process_start_time_seconds";
    /// Resident memory of the agent.
    PROCESS_RESIDENT_MEMORY = "process_resident_memory_bytes";
    /// 1 if a majority confirms that this agent is the leader.
    LEADING = "deployinator_leading";
    /// 1 if the agent leads, or its status reports reach the leader or a relay.
    CONNECTED = "deployinator_connected";
    /// Background tasks whose last run failed.
    FAILING_TASKS = "deployinator_failing_tasks";
    /// How long a background task has been failing.
    TASK_FAILING = "deployinator_task_failing_seconds";
    /// Expiry of the host's certificate, or of its earliest CA.
    CERTIFICATE_EXPIRY = "deployinator_certificate_expiry_timestamp_seconds";
    /// 1 if all processes are up, ready, pass their probe and are not in a crash loop.
    SERVICE_HEALTHY = "deployinator_service_healthy";
    /// 1 if the service is in service. 0 during an update, unless it is blue-green.
    SERVICE_IN_SERVICE = "deployinator_service_in_service";
    /// Restarts of a process after unexpected exits. Each update resets it.
    SERVICE_RESTARTS = "deployinator_service_restarts_total";
    /// Always 1, for the release that the host runs or is about to run.
    SERVICE_RELEASE_INFO = "deployinator_service_release_info";
    /// Failed probes, including those of a process that is still starting.
    PROBE_FAILURES = "deployinator_probe_failures_total";
    /// Failed probes, without those of a process that is starting in an update or after a reboot.
    PROBE_FAILURES_AFTER_START = "deployinator_probe_failures_after_start_total";
    /// Failed calls to the load balancer or the release store.
    OUTSIDE_ERRORS = "deployinator_outside_errors_total";
    /// Time in the current phase of this host's update.
    CHANGE = "deployinator_change_seconds";
}

// From the leader.
metrics! {
    /// Voters, by whether they report to the leader.
    VOTERS = "deployinator_voters";
    /// Reachable voters and learners whose log stays behind.
    LAGGING_MEMBERS = "deployinator_lagging_members";
    /// Hosts whose status reports are overdue.
    SILENT_HOSTS = "deployinator_silent_hosts";
    /// Hosts that still lack TLS, have other roles than the leader, or have a wrong clock.
    MISCONFIGURED_HOSTS = "deployinator_misconfigured_hosts";
    /// The fleet level.
    FLEET_LEVEL = "deployinator_fleet_level";
    /// 1 while the fleet is frozen.
    FROZEN = "deployinator_frozen";
    /// How long the fleet has been frozen, or 0.
    FROZEN_FOR = "deployinator_frozen_seconds";
    /// 1 for the worst state that applies to the service, 0 for the others.
    STATE = "deployinator_state";
    /// 1 if any blocker needs action.
    NEEDS_PERSON = "deployinator_needs_person";
    /// 1 if action is needed only for gates, alarms or a freeze.
    NEEDS_PERSON_AT_GATE = "deployinator_needs_person_at_gate";
    /// Always 1, for each gate and alarm of the running rollout.
    GATE_STATE = "deployinator_gate_state";
    /// Age of the oldest blocker of this name. A new leader starts from 0.
    HOLD = "deployinator_hold_seconds";
    /// Hosts of the service. Unreachable hosts are unknown.
    HOSTS = "deployinator_hosts";
    /// Hosts that should serve and do.
    HOSTS_SERVING = "deployinator_hosts_serving";
    /// Hosts that should serve. Drained and excluded hosts do not count.
    HOSTS_EXPECTED = "deployinator_hosts_expected";
    /// The policy's max_unavailable, as a number of hosts.
    HOSTS_OUT_LIMIT = "deployinator_hosts_out_limit";
    /// Quarantined releases.
    QUARANTINED_RELEASES = "deployinator_quarantined_releases";
    /// 1 if the last read of the release channel had no error.
    CHANNEL_READABLE = "deployinator_channel_readable";
    /// Always 1, for the phase of the running rollout.
    ROLLOUT_PHASE = "deployinator_rollout_phase";
    /// Hosts in the running rollout.
    ROLLOUT_HOSTS = "deployinator_rollout_hosts";
    /// When the running rollout was requested.
    ROLLOUT_START = "deployinator_rollout_start_timestamp_seconds";
    /// When a rollout last ended with this outcome.
    ROLLOUT_END = "deployinator_rollout_end_timestamp_seconds";
    /// Duration of the last rollout that ended, including its waits and its rollback.
    ROLLOUT_DURATION = "deployinator_rollout_duration_seconds";
    /// 1 while a rollout with downtime proceeds and needs no action.
    PLANNED_DOWNTIME = "deployinator_planned_downtime";
    /// 1 while a backup, migration or contract has the migration lock.
    MIGRATION_RUNNING = "deployinator_migration_running";
    /// When the job last succeeded, or 0 if it has run without success. Absent before its first result.
    JOB_LAST_SUCCESS = "deployinator_job_last_success_timestamp_seconds";
    /// The minimum schema version.
    SCHEMA_FLOOR = "deployinator_schema_floor";
    /// 1 if the database has a contract that has not succeeded yet.
    CONTRACT_PENDING = "deployinator_contract_pending";
    /// Time until the contract may start. Absent if it runs only on request.
    CONTRACT_DUE = "deployinator_contract_due_seconds";
    /// Hosts whose system could not be restored, was changed by hand, or is not in the index.
    SYSTEM_HOSTS = "deployinator_system_hosts";
    /// Undelivered notifications.
    NOTIFICATIONS_PENDING = "deployinator_notifications_pending";
    /// Age of the oldest undelivered notification, or 0.
    NOTIFICATIONS_DELAY = "deployinator_notifications_delay_seconds";
    /// Notifications that were dropped because the queue was full.
    NOTIFICATIONS_DROPPED = "deployinator_notifications_dropped_total";
}
