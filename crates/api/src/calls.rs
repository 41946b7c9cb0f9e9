//! The table of calls: who may make one, who answers it, whether it may be sent again, whether it owes a reason, and how long it may take.
//!
//! Agents and clients go by it, and docs/api.md is written from it.
//!
//! Absent on purpose: what agents ask of each other. Each of these calls is made in one place, which knows how long it can wait.

use std::time::Duration;

use model::Role;

/// Who answers a call. Whoever else is asked passes it on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answers {
    /// The leader, and nobody without a majority.
    Leader,
    /// The leader; without one any agent, from its replica, and marked as stale.
    LeaderOrStale,
    /// Any member of the Raft group.
    Member,
    /// The agent that is asked.
    Asked,
}

/// Whether a call may be sent again when its answer was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// It changes nothing.
    Question,
    /// Twice is the same as once.
    Freely,
    /// The second time could meet the next rollout, or the next grant.
    Never,
}

/// What holds for a call.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Its name in the protocol.
    pub name: &'static str,
    /// Who may make it.
    pub role: Role,
    /// Who answers.
    pub answers: Answers,
    /// Whether it may be sent again.
    pub repeat: Repeat,
    /// Whether `by.reason` is required: somebody's word takes the place of evidence.
    pub owes_reason: bool,
    /// Longest wait for the answer, or for the beginning of a stream.
    pub limit: Duration,
}

macro_rules! table {
    ($($name:ident $role:ident $answers:ident $repeat:ident $reason:literal $seconds:literal)+) => {
        /// Every call, by its name in the protocol.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the protocol says what each is for")]
        pub enum Call {
            $($name,)+
        }

        impl Call {
            /// All of them, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// What holds for it.
            #[must_use]
            pub const fn rules(self) -> &'static Rules {
                match self {
                    $(Self::$name => const { &Rules {
                        name: stringify!($name),
                        role: Role::$role,
                        answers: Answers::$answers,
                        repeat: Repeat::$repeat,
                        owes_reason: $reason,
                        limit: Duration::from_secs($seconds),
                    } },)+
                }
            }
        }
    };
}

table! {
    // call            who may   who answers    again     reason  seconds
    Push               Deployer  Leader         Freely    false   120
    Fetch              Deployer  Asked          Question  false   5
    PlanUpload         Deployer  Asked          Freely    false   120
    Upload             Deployer  Asked          Freely    false   30
    CountCopies        Viewer    Asked          Question  false   15
    PreviewPush        Deployer  Leader         Question  false   120
    Rollback           Deployer  Leader         Never     false   5
    RollbackAndQuarantine Operator Leader       Never     true    5
    Restart            Deployer  Leader         Never     false   5
    Reboot             Deployer  Leader         Never     false   5
    Witness            Deployer  Asked          Question  false   12
    Watch              Viewer    Member         Question  false   5
    Status             Viewer    LeaderOrStale  Question  false   5
    History            Viewer    LeaderOrStale  Question  false   4
    Events             Viewer    Member         Question  false   5
    Logs               Viewer    Asked          Question  false   5
    Run                Operator  Asked          Never     false   120
    ListRuns           Operator  Asked          Question  false   5
    ReadRun            Operator  Asked          Question  false   5
    StopRun            Operator  Asked          Freely    false   30
    Pause              Deployer  Leader         Never     false   5
    Resume             Deployer  Leader         Never     false   5
    Abort              Deployer  Leader         Never     false   5
    Approve            Deployer  Leader         Never     false   5
    OpenGate           Operator  Leader         Freely    true    5
    Freeze             Operator  Leader         Freely    true    5
    Thaw               Operator  Leader         Never     false   5
    AddQuarantine      Operator  Leader         Freely    true    5
    Statement          Viewer    Asked          Question  false   30
    Sign               Deployer  Leader         Freely    false   30
    SetPolicy          Operator  Leader         Freely    false   5
    ResolveMigration   Operator  Leader         Never     true    5
    Contract           Operator  Leader         Never     false   5
    SetSchema          Operator  Leader         Never     true    5
    ReleaseQuarantine  Operator  Leader         Never     true    5
    BreakLock          Operator  Leader         Never     true    5
    ExcludeHost        Operator  Leader         Freely    true    5
    IncludeHost        Operator  Leader         Freely    false   5
    DrainHost          Operator  Leader         Freely    false   5
    DrainServices      Operator  Leader         Freely    false   5
    Stop               Operator  Leader         Freely    true    5
    Start              Operator  Leader         Freely    false   5
    AdmitHost          Operator  Leader         Freely    false   5
    RemoveHost         Operator  Leader         Freely    true    5
    ClusterBootstrap   Admin     Asked          Freely    true    5
    ClusterBackup      Admin     LeaderOrStale  Question  false   60
    ClusterRecover     Admin     Asked          Never     true    60
    RequireTls         Admin     Leader         Freely    false   10
    RaiseLevel         Admin     Leader         Freely    true    5
    AddBan             Admin     Leader         Freely    false   10
    LiftBan            Admin     Leader         Freely    false   5
    ListBans           Viewer    LeaderOrStale  Question  false   5
    ClusterShow        Viewer    LeaderOrStale  Question  false   5
    WhoAmI             Viewer    Asked          Question  false   5
}

impl Call {
    /// The call with this name in the protocol.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|call| call.rules().name == name)
    }

    /// The call at this path of HTTP.
    pub(crate) fn at(path: &str) -> Option<Self> {
        path.rsplit('/').next().and_then(Self::named)
    }

    /// Whether it becomes an entry of the log.
    #[must_use]
    pub fn is_proposed(self) -> bool {
        self.rules().answers == Answers::Leader && self.rules().repeat != Repeat::Question
    }

    /// Whether an agent may pass the call itself on to another one.
    #[must_use]
    pub fn is_forwarded(self) -> bool {
        self == Self::ClusterRecover
            || (self.rules().repeat == Repeat::Question && self.rules().answers != Answers::Asked)
    }

    /// Whether its caller signs it, because another agent may have to check the caller's role.
    #[must_use]
    pub fn is_signed(self) -> bool {
        Role::Viewer < self.rules().role && (self.is_proposed() || self.is_forwarded())
    }
}

/// The calls that have the fleet do something and are answered with "done": what each is called in code, its message, and its row. Whoever serves or
/// makes them gives a macro that turns this list into what it needs.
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
            set_policy SetPolicyRequest SetPolicy,
            resolve_migration ResolveMigrationRequest ResolveMigration,
            contract ServiceRequest Contract,
            set_schema SetSchemaRequest SetSchema,
            release_quarantine ReleaseQuarantineRequest ReleaseQuarantine,
            break_lock BreakLockRequest BreakLock,
            exclude_host HostRequest ExcludeHost,
            include_host HostRequest IncludeHost,
            drain_host HostRequest DrainHost,
            drain_services DrainServicesRequest DrainServices,
            stop ServiceRequest Stop,
            start ServiceRequest Start,
            admit_host HostRequest AdmitHost,
            remove_host RemoveHostRequest RemoveHost,
            require_tls RequireTlsRequest RequireTls,
            raise_level RaiseLevelRequest RaiseLevel,
            add_ban BanRequest AddBan,
            lift_ban BanRequest LiftBan,
        }
    };
}

/// Serves what [`operations!`] lists, in an implementation of the generated trait: each call goes to `serve`, which takes its
/// [`Operation`](crate::Operation).
#[macro_export]
macro_rules! serve_operations {
    ($($name:ident $message:ident $call:ident,)+) => {$(
        /// As the attribute of the block makes it of an asynchronous function; it does not look into macros.
        fn $name<'a, 'b>(
            &'a self,
            request: ::tonic::Request<$crate::v1::$message>,
        ) -> ::std::pin::Pin<
            Box<
                dyn Future<Output = Result<::tonic::Response<$crate::v1::OperateResponse>, ::tonic::Status>>
                    + Send
                    + 'b,
            >,
        >
        where
            'a: 'b,
            Self: 'b,
        {
            Box::pin(self.serve(request.map($crate::Operation::$call)))
        }
    )+};
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fmt::Write as _, fs, path::Path};

    use prost::Message as _;

    use super::*;

    #[test]
    fn the_table_has_every_call_of_the_protocol_once() {
        let files = prost_types::FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap();
        let services = files.file.iter().flat_map(|file| &file.service);
        let service = services.into_iter().find(|service| service.name() == "Deployinator").unwrap();
        let calls: BTreeSet<&str> = service.method.iter().map(|call| call.name()).collect();
        let rows: BTreeSet<&str> = Call::ALL.iter().map(|call| call.rules().name).collect();
        assert_eq!(rows, calls);
        assert_eq!(rows.len(), Call::ALL.len(), "a call has two rows");
    }

    /// The rows of the calls that people and tools make, as docs/api.md shows them.
    fn page() -> String {
        let mut page =
            "| call | role | answered by | after a lost answer | `by.reason` | seconds |\n|---|---|---|---|---|---|\n"
                .to_owned();
        for rules in Call::ALL.iter().map(|call| call.rules()) {
            let answers = match rules.answers {
                Answers::Leader => "the leader",
                Answers::LeaderOrStale => "the leader, else stale",
                Answers::Member => "a member",
                Answers::Asked => "the agent asked",
            };
            let repeat = match rules.repeat {
                Repeat::Question | Repeat::Freely => "repeat",
                Repeat::Never => "look first",
            };
            let reason = if rules.owes_reason { "required" } else { "" };
            let (name, role, seconds) = (rules.name, rules.role, rules.limit.as_secs());
            writeln!(page, "| `{name}` | {role} | {answers} | {repeat} | {reason} | {seconds} |").unwrap();
        }
        page
    }

    #[test]
    fn the_page_shows_the_table() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/api.md");
        let text = fs::read_to_string(&path).unwrap();
        let (before, rest) = text.split_once("<!-- calls -->\n").expect("where the table begins");
        let (shown, after) = rest.split_once("<!-- end -->").expect("where it ends");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            let page = page();
            fs::write(&path, format!("{before}<!-- calls -->\n{page}<!-- end -->{after}")).unwrap();
            return;
        }
        assert_eq!(shown, page(), "write it anew with UPDATE_DOCS=1");
    }
}
