//! The rules for each public API call: required role, routing, retry safety, whether it needs a
//! reason, and timeout.
//!
//! Agents and clients both use this table, and the one in docs/api.md is generated from it.
//!
//! Out of scope: calls between agents. Each has a single call site, which sets its own timeout.

use std::time::Duration;

use model::Role;

/// The agents that can serve a call. Other agents forward it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServedBy {
    /// The leader. The call fails without a quorum.
    Leader,
    /// The leader. Without one, any agent responds from its replica and marks the response as
    /// stale.
    LeaderOrStale,
    /// Any member of the Raft group.
    Member,
    /// The agent that receives the call.
    Receiver,
}

/// Whether a call can be retried after its response was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Safe to retry, because the call changes nothing.
    ReadOnly,
    /// Safe to retry, because a duplicate has no further effect.
    Idempotent,
    /// Unsafe to retry: a duplicate could apply to the next rollout or grant.
    Never,
}

/// One row of the call table.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// The gRPC method name.
    pub name: &'static str,
    /// The minimum role of the caller.
    pub role: Role,
    pub served_by: ServedBy,
    pub retry: Retry,
    /// Whether `by.reason` is required, as it is for manual overrides.
    pub requires_reason: bool,
    /// The timeout for the response, or for the start of a stream.
    pub timeout: Duration,
}

macro_rules! table {
    ($($name:ident $role:ident $served_by:ident $retry:ident $reason:literal $seconds:literal)+) => {
        /// A method of the public API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Call {
            $($name,)+
        }

        impl Call {
            /// All calls, in table order.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            #[must_use]
            pub const fn rules(self) -> &'static Rules {
                match self {
                    $(Self::$name => const { &Rules {
                        name: stringify!($name),
                        role: Role::$role,
                        served_by: ServedBy::$served_by,
                        retry: Retry::$retry,
                        requires_reason: $reason,
                        timeout: Duration::from_secs($seconds),
                    } },)+
                }
            }
        }
    };
}

table! {
    // call                role      served by      retry       reason  seconds
    Push                   Deployer  Leader         Idempotent  false   120
    Fetch                  Deployer  Receiver       ReadOnly    false   5
    PlanUpload             Deployer  Receiver       Idempotent  false   120
    Upload                 Deployer  Receiver       Idempotent  false   30
    CountCopies            Viewer    Receiver       ReadOnly    false   15
    Download               Deployer  Receiver       ReadOnly    false   15
    PreviewPush            Deployer  Leader         ReadOnly    false   120
    Revert                 Deployer  Leader         Never       false   10
    PreviewRevert          Viewer    Leader         ReadOnly    false   10
    Rollback               Deployer  Leader         Never       false   5
    RollbackAndQuarantine  Operator  Leader         Never       true    5
    Restart                Deployer  Leader         Never       false   5
    Reboot                 Deployer  Leader         Never       false   5
    Witness                Deployer  Receiver       ReadOnly    false   12
    Watch                  Viewer    Member         ReadOnly    false   5
    Status                 Viewer    LeaderOrStale  ReadOnly    false   5
    History                Viewer    LeaderOrStale  ReadOnly    false   4
    Events                 Viewer    Member         ReadOnly    false   5
    Logs                   Viewer    Receiver       ReadOnly    false   5
    Run                    Operator  Receiver       Never       false   120
    RunJob                 Operator  Leader         Never       false   5
    ListRuns               Operator  Receiver       ReadOnly    false   5
    ReadRun                Operator  Receiver       ReadOnly    false   5
    StopRun                Operator  Receiver       Idempotent  false   30
    ListData               Operator  Receiver       ReadOnly    false   120
    SaveData               Operator  Receiver       Never       false   30
    RestoreData            Operator  Receiver       Never       false   30
    MoveData               Operator  Leader         Idempotent  false   5
    ListSecrets            Viewer    LeaderOrStale  ReadOnly    false   5
    StoreSecrets           Operator  Receiver       Idempotent  false   10
    ChangeSecrets          Operator  Leader         Never       false   10
    GrantSecrets           Operator  Leader         Idempotent  false   5
    Pause                  Deployer  Leader         Never       false   5
    Resume                 Deployer  Leader         Never       false   5
    Abort                  Deployer  Leader         Never       false   5
    Approve                Deployer  Leader         Never       false   5
    OpenGate               Operator  Leader         Idempotent  true    5
    Freeze                 Operator  Leader         Idempotent  true    5
    Thaw                   Operator  Leader         Never       false   5
    AddQuarantine          Operator  Leader         Idempotent  true    5
    Statement              Viewer    Receiver       ReadOnly    false   30
    Sign                   Deployer  Leader         Idempotent  false   30
    SetPolicy              Operator  Leader         Idempotent  false   5
    ResolveMigration       Operator  Leader         Never       true    5
    RetryMigration         Operator  Leader         Never       true    5
    Contract               Operator  Leader         Never       false   5
    SetSchema              Operator  Leader         Never       true    5
    ReleaseQuarantine      Operator  Leader         Never       true    5
    BreakLock              Operator  Leader         Never       true    5
    ExcludeHost            Operator  Leader         Idempotent  true    5
    IncludeHost            Operator  Leader         Idempotent  false   5
    DrainHost              Operator  Leader         Idempotent  false   5
    DrainServices          Operator  Leader         Idempotent  false   5
    Stop                   Operator  Leader         Idempotent  true    5
    Start                  Operator  Leader         Idempotent  false   5
    AdmitHost              Operator  Leader         Idempotent  false   5
    RemoveHost             Operator  Leader         Idempotent  true    5
    MarkHostLost           Operator  Leader         Idempotent  true    5
    RemoveService          Admin     Leader         Idempotent  false   5
    ClusterBootstrap       Admin     Receiver       Idempotent  true    5
    ClusterBackup          Admin     LeaderOrStale  ReadOnly    false   60
    ClusterRecover         Admin     Receiver       Never       true    60
    ClusterChoose          Admin     Leader         Never       true    10
    RequireTls             Admin     Leader         Idempotent  false   10
    RaiseLevel             Admin     Leader         Idempotent  true    5
    AddBan                 Admin     Leader         Idempotent  false   10
    LiftBan                Admin     Leader         Idempotent  false   5
    ListBans               Viewer    LeaderOrStale  ReadOnly    false   5
    ClusterShow            Viewer    LeaderOrStale  ReadOnly    false   5
    WhoAmI                 Viewer    Receiver       ReadOnly    false   5
}

impl Call {
    /// Looks up a call by its gRPC method name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|call| call.rules().name == name)
    }

    /// Looks up a call by its HTTP path.
    pub(crate) fn from_path(path: &str) -> Option<Self> {
        path.rsplit('/').next().and_then(Self::from_name)
    }

    /// Whether the call is proposed to the Raft log.
    #[must_use]
    pub fn is_proposed(self) -> bool {
        self.rules().served_by == ServedBy::Leader && self.rules().retry != Retry::ReadOnly
    }

    /// Whether an agent may forward the request itself, as opposed to a proposal.
    #[must_use]
    pub fn is_forwarded(self) -> bool {
        self == Self::ClusterRecover
            || (self.rules().retry == Retry::ReadOnly
                && self.rules().served_by != ServedBy::Receiver)
    }

    /// Whether the caller signs the call, so that another agent can check the caller's role.
    #[must_use]
    pub fn is_signed(self) -> bool {
        Role::Viewer < self.rules().role && (self.is_proposed() || self.is_forwarded())
    }
}

/// Invokes the given macro with the list of calls that return `OperateResponse`. Each entry has the
/// method name, the request type and the [`Call`] variant.
#[macro_export]
macro_rules! operations {
    ($make:ident) => {
        $make! {
            pause PauseRequest Pause,
            resume ResumeRequest Resume,
            abort AbortRequest Abort,
            approve ApproveRequest Approve,
            open_gate OpenGateRequest OpenGate,
            freeze FreezeRequest Freeze,
            thaw FreezeRequest Thaw,
            add_quarantine AddQuarantineRequest AddQuarantine,
            sign SignRequest Sign,
            grant_secrets GrantSecretsRequest GrantSecrets,
            set_policy SetPolicyRequest SetPolicy,
            resolve_migration ResolveMigrationRequest ResolveMigration,
            retry_migration RetryMigrationRequest RetryMigration,
            contract ServiceRequest Contract,
            set_schema SetSchemaRequest SetSchema,
            release_quarantine ReleaseQuarantineRequest ReleaseQuarantine,
            break_lock BreakLockRequest BreakLock,
            run_job RunJobRequest RunJob,
            move_data MoveDataRequest MoveData,
            exclude_host HostRequest ExcludeHost,
            include_host HostRequest IncludeHost,
            drain_host HostRequest DrainHost,
            drain_services DrainServicesRequest DrainServices,
            stop ServiceRequest Stop,
            start ServiceRequest Start,
            admit_host HostRequest AdmitHost,
            remove_host RemoveHostRequest RemoveHost,
            mark_host_lost MarkHostLostRequest MarkHostLost,
            remove_service RemoveServiceRequest RemoveService,
            cluster_choose ClusterChooseRequest ClusterChoose,
            require_tls RequireTlsRequest RequireTls,
            raise_level RaiseLevelRequest RaiseLevel,
            add_ban BanRequest AddBan,
            lift_ban BanRequest LiftBan,
        }
    };
}

/// Implements the server methods for [`operations!`]. Each wraps its request in an
/// [`Operation`](crate::Operation) and calls `self.serve`.
#[macro_export]
macro_rules! serve_operations {
    ($($name:ident $message:ident $call:ident,)+) => {$(
        async fn $name(
            &self,
            request: ::tonic::Request<$crate::v1::$message>,
        ) -> Result<::tonic::Response<$crate::v1::OperateResponse>, ::tonic::Status> {
            self.serve(request.map($crate::Operation::$call)).await
        }
    )+};
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fmt::Write as _, fs, path::Path};

    use prost::Message as _;

    use super::*;

    #[test]
    fn table_lists_every_rpc_once() {
        let files = prost_types::FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap();
        let services = files.file.iter().flat_map(|file| &file.service);
        let service =
            services.into_iter().find(|service| service.name() == "Deployinator").unwrap();
        let calls: BTreeSet<&str> = service.method.iter().map(|call| call.name()).collect();
        let rows: BTreeSet<&str> = Call::ALL.iter().map(|call| call.rules().name).collect();
        assert_eq!(rows, calls);
        assert_eq!(rows.len(), Call::ALL.len(), "a call has two rows");
    }

    /// Renders the call table for docs/api.md.
    fn page() -> String {
        let mut page =
            "| call | role | answered by | after a lost answer | `by.reason` | seconds |\n|---|---|---|---|---|---|\n"
                .to_owned();
        for rules in Call::ALL.iter().map(|call| call.rules()) {
            let served_by = match rules.served_by {
                ServedBy::Leader => "the leader",
                ServedBy::LeaderOrStale => "the leader, else stale",
                ServedBy::Member => "a member",
                ServedBy::Receiver => "the agent asked",
            };
            let retry = match rules.retry {
                Retry::ReadOnly | Retry::Idempotent => "repeat",
                Retry::Never => "look first",
            };
            let reason = if rules.requires_reason { "required" } else { "" };
            let name = rules.name;
            let role = rules.role;
            let seconds = rules.timeout.as_secs();
            writeln!(page, "| `{name}` | {role} | {served_by} | {retry} | {reason} | {seconds} |")
                .unwrap();
        }
        page
    }

    #[test]
    fn documented_call_table_is_current() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/api.md");
        let text = fs::read_to_string(&path).unwrap();
        let (before, rest) = text.split_once("<!-- calls -->\n").expect("missing start marker");
        let (documented, after) = rest.split_once("<!-- end -->").expect("missing end marker");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            let page = page();
            fs::write(&path, format!("{before}<!-- calls -->\n{page}<!-- end -->{after}")).unwrap();
            return;
        }
        assert_eq!(documented, page(), "regenerate with UPDATE_DOCS=1");
    }
}
