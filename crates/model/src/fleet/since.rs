//! The fleet level from which each rule applies. Code compares the level with these names.
//!
//! A released row never changes. See "Changing what `apply` does" in `docs/ARCHITECTURE.md`.

// Release 0.2.0

/// Requests record their authenticated caller.
pub const CALLERS: u32 = 2;
/// Verified keys are replicated, and forwarded calls are signed.
pub const KEYRING: u32 = 2;
/// The log carries signatures of releases.
pub const SIGNATURES: u32 = 2;
/// The entry that frees a slot can grant it again.
pub const HANDOFF: u32 = 2;
/// A new release can start beside the old one.
pub const OVERLAP: u32 = 2;

// Release 0.3.0

/// A request can name the state that its caller saw.
pub const PRECONDITIONS: u32 = 3;
/// `stop`, `start`, and drains of several services at once.
pub const MAINTENANCE: u32 = 3;
/// Schema versions, backups, downtime and joint pushes.
pub const DATABASES: u32 = 3;
/// Approvals, windows, alarms and freezes.
pub const GATES: u32 = 3;
/// People, hosts and keys can be banned.
pub const BANS: u32 = 3;
/// Releases of `@system`.
pub const SYSTEMS: u32 = 3;
/// Hosts pass releases to each other.
pub const UPLOADS: u32 = 3;
/// The leader queues notifications.
pub const NOTIFICATIONS: u32 = 3;
/// A second port is proven only when the old process has exited.
pub const FIRST_OVERLAP: u32 = 3;
/// A rollout checks drained and excluded hosts again when they return.
pub const RETURNING_HOSTS: u32 = 3;
/// A second rollback joins the first.
pub const JOINED_ROLLBACKS: u32 = 3;
/// A channel remembers its last handled content during an error.
pub const HANDLED_CHANNELS: u32 = 3;
/// Availability events have their own limit.
pub const FLAP_LIMIT: u32 = 3;
/// A verdict on a migration names its verified caller.
pub const ATTRIBUTED_VERDICTS: u32 = 3;
/// Assignments carry the fleet level.
pub const ASSIGNED_LEVEL: u32 = 3;

// Release 0.4.0

/// Replies carry a `Rejection` instead of its text.
pub const REFUSAL_CODES: u32 = 4;
/// `Revert`, intents and retreats. Pushes do not interrupt a rollback.
pub const REVERTS: u32 = 4;
/// Gates apply until a host begins, and alarms stay armed across pushes.
pub const STRICT_GATES: u32 = 4;
/// Neither a banned person nor any pusher counts as an approver.
pub const STRICT_APPROVALS: u32 = 4;
/// Backups, restores and due contracts are recorded.
pub const DATABASE_HISTORY: u32 = 4;
/// A failed migration can be retried, or resolved as succeeded.
pub const MIGRATION_RETRIES: u32 = 4;
/// A joint push can wait in its services' queues.
pub const QUEUED_JOINT_PUSHES: u32 = 4;
/// A later rollout takes over a stuck host.
pub const STUCK_TAKEOVER: u32 = 4;
/// A returning host does not start a release that was replaced.
pub const OUTDATED_GRANTS: u32 = 4;
/// Releases define their services, and can be images or promoted.
pub const DEFINITIONS: u32 = 4;
/// Versions and grants of secrets.
pub const SECRETS: u32 = 4;
/// A push records its warnings.
pub const WARNINGS: u32 = 4;

// Release 0.5.0

/// Hosts save checkpoints, which a new cluster adopts.
pub const ADOPTION: u32 = 5;
/// A release names its application.
pub const APPLICATIONS: u32 = 5;
/// The keys `container` and `assets` of a service's definition.
pub const CONTAINER_AND_ASSETS: u32 = 5;
/// Scheduled jobs.
pub const JOBS: u32 = 5;
/// A service can be removed.
pub const REMOVALS: u32 = 5;
/// A host's configuration can supply a service's first policy.
pub const FIRST_POLICIES: u32 = 5;
/// `after_canary`, `beside_fallback` and urgent rollbacks.
pub const FAST_ROLLOUTS: u32 = 5;
/// A push waits for a change of secrets, and a rollback can apply staged ones.
pub const ORDERED_SECRETS: u32 = 5;
/// A push whose migration waits for other releases yields to a newer push.
pub const YIELDING_PUSHES: u32 = 5;
/// A rollout updates a stuck host again after a stop.
pub const STOPPED_STUCK_HOSTS: u32 = 5;
/// A rollback's target leaves quarantine if the release that it replaces fails too.
pub const CLEARED_ROLLBACK_TARGETS: u32 = 5;
/// Git revisions outlast the history.
pub const GIT_REVS: u32 = 5;

// Release 0.6.0

/// Checkpoints carry their `Safeguards`, and hosts compare them with the log.
pub const DISK_COMPARISON: u32 = 6;
/// The database records migrations that may be running, and releases that they may have broken.
pub const MIGRATION_RISKS: u32 = 6;
/// After a lost log, a stuck host is recorded, and `rollback` finishes an interrupted undo.
pub const LOST_CHANGES: u32 = 6;
/// A rollback that fails on a full disk does not quarantine its target.
pub const FULL_DISKS: u32 = 6;
/// A removed service that another application takes gets a database of its own.
pub const NEW_OWNERS: u32 = 6;
/// The move of a job is recorded. Other jobs of one name are separate.
pub const JOB_MOVES: u32 = 6;
/// A job's skipped due times are counted, and its killed processes are recorded.
pub const LOST_JOB_WORK: u32 = 6;
/// Only a revocation makes a host without a grant delete its secrets.
pub const REVOCATIONS: u32 = 6;
/// An urgent rollback ignores `rollback_parallel`.
pub const URGENT_SLOTS: u32 = 6;
/// A completed push can be on probation.
pub const PROBATION: u32 = 6;
/// Any leader answers concurrent queries for fresh target health with one request.
pub const SHARED_READINGS: u32 = 6;
/// Events that record a decision outlast the others.
pub const KEPT_DECISIONS: u32 = 6;
/// Voters compress a large snapshot on their disks.
pub const COMPRESSED_SNAPSHOTS: u32 = 6;
/// A host's checkpoints store each definition once.
pub const SHARED_DEFINITIONS: u32 = 6;
/// A file can have over 32 jobs, and a schedule's step needs no range.
pub const CRONTABS: u32 = 6;
/// New hosts learn which folders were persistent in earlier releases.
pub const FORMER_FOLDERS: u32 = 6;
/// The key `data`: a service runs only on the host that has its data.
pub const DATA_HOSTS: u32 = 6;
/// A push records the subject of its commit.
pub const COMMIT_SUBJECTS: u32 = 6;

// Release 0.7.0

/// A rollout takes in the hosts that lack its target before it completes.
pub const STRAGGLERS: u32 = 7;
/// A request can name the policy that its caller saw.
pub const POLICY_PRECONDITIONS: u32 = 7;
/// An event records that a member's log went back.
pub const REVERTED_LOGS: u32 = 7;
/// A host that was removed as lost cannot enrol until an operator allows it.
pub const LOST_HOSTS: u32 = 7;
/// A recovery tells the drain of a data transfer from an operator's.
pub const LOST_TRANSFERS: u32 = 7;
/// Hosts save what protects the data of a removed service.
pub const KEPT_DATA: u32 = 7;
/// An open rollout does not open the way back while a lost log's migration may still run.
pub const UNSETTLED_ROLLBACKS: u32 = 7;
/// A migration's downtime follows from the exclusive releases that hosts run, or may still get.
pub const RUNNING_EXCLUSIVES: u32 = 7;
/// A data host stands by if its disk is from before it got the data.
pub const RESTORED_DATA_HOSTS: u32 = 7;
/// A probation outlasts other rollouts, and its rollback skips unproven releases.
pub const RELEASE_PROBATIONS: u32 = 7;
/// A push warns if its failure would not be rolled back.
pub const ROLLBACK_WARNINGS: u32 = 7;
/// After the fallback's second attempt has failed to start, a probed old release needs no soak.
pub const QUICK_REVERTS: u32 = 7;
/// The keys `probe.lenient`, `restart_if_hung` and `restart_on_success`.
pub const HEALTH_KEYS: u32 = 7;
/// A service that never ran takes the first of several hosts as its data host.
pub const FIRST_DATA_HOSTS: u32 = 7;
/// An event records a restore of data. That, or `hosts admit`, lets a host retry a failed start.
pub const DATA_RESTORES: u32 = 7;

/// The key `probe.visitor`.
pub const VISITOR_PROBES: u32 = 8;
/// After a service's first push has failed, the next push gets the same data host.
pub const REPEATED_FIRST_PUSHES: u32 = 8;
/// A lost log keeps a contract that has started, after a release without one has replaced its own.
pub const STARTED_CONTRACTS: u32 = 8;
/// Restarts evict no deployment from the history, and records keep the time and commit of their push.
pub const LASTING_HISTORY: u32 = 8;
/// A secret that the earlier release never had does not prevent a probation's rollback.
pub const ADDED_SECRETS: u32 = 8;
/// A push takes over the `--downtime` of an open push whose migration has not run.
pub const INHERITED_DOWNTIME: u32 = 8;
/// A rollback from a named release replaces a rolling reboot, instead of joining it.
pub const ROLLBACK_IN_REBOOT: u32 = 8;
/// A push that has waited for a rollback counts as later than it, despite its lower id.
pub const QUEUED_PUSHES: u32 = 8;
/// A joint push cancels a needless downtime in all its services at once.
pub const JOINT_DOWNTIME_REVIEWS: u32 = 8;
/// A host that is stuck after a lost log is recorded even if the log has an outdated slot for it.
pub const OUTDATED_SLOTS: u32 = 8;
/// A repeated push gives a stuck host without a slot another turn, and stops no host for it.
pub const HOST_RETRIES: u32 = 8;
/// The fleet records when its cluster formed, and whether that has replaced a lost one.
pub const ORIGINS: u32 = 8;
/// Hosts save the migrations of a removed service, even without its files. An outdated log holds
/// the release of such a service if it may have migrated since.
pub const REMOVED_MIGRATIONS: u32 = 8;
/// Staging a secret after an adoption keeps the version that a host is still changing to.
pub const ADOPTED_SECRET_CHANGES: u32 = 8;
/// An adoption does not complete a release that its hosts are still starting.
pub const ADOPTED_STARTS: u32 = 8;
/// No rollback replaces a downtime whose migration may still be running.
pub const UNSETTLED_DOWNTIMES: u32 = 8;
/// `abort --leave` ends a rollback after a downtime, if a restore has ruled out its way back.
pub const UNDONE_ROLLBACKS: u32 = 8;
/// An open rollout changes a parked host again if that returns from a lost log on another release.
pub const PARKED_RELEASES: u32 = 8;
/// The release of a stuck change still counts as running after the change has lost its slot.
pub const REPLACED_STUCK_CHANGES: u32 = 8;
