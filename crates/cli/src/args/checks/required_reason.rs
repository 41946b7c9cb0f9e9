//! Checks that a command requires `--reason` exactly if its API call does.

use api::Call;
use clap::CommandFactory as _;

use crate::args::Arguments;

/// Mutating commands and their API calls.
const COMMANDS: [(&str, Call); 36] = [
    ("remove", Call::RemoveService),
    ("approve", Call::Approve),
    ("gate open", Call::OpenGate),
    ("freeze", Call::Freeze),
    ("thaw", Call::Thaw),
    ("quarantine add", Call::AddQuarantine),
    ("system reboot", Call::Reboot),
    ("cluster raise-level", Call::RaiseLevel),
    ("ban add", Call::AddBan),
    ("ban lift", Call::LiftBan),
    ("push", Call::Push),
    ("rollback", Call::Rollback),
    ("restart", Call::Restart),
    ("secrets set", Call::ChangeSecrets),
    ("secrets grant", Call::GrantSecrets),
    ("contract", Call::Contract),
    ("schema set", Call::SetSchema),
    ("stop", Call::Stop),
    ("start", Call::Start),
    ("pause", Call::Pause),
    ("resume", Call::Resume),
    ("abort", Call::Abort),
    ("sign", Call::Sign),
    ("policy set", Call::SetPolicy),
    ("migration resolve", Call::ResolveMigration),
    ("migration retry", Call::RetryMigration),
    ("quarantine lift", Call::ReleaseQuarantine),
    ("locks break", Call::BreakLock),
    ("hosts exclude", Call::ExcludeHost),
    ("hosts include", Call::IncludeHost),
    ("hosts drain", Call::DrainHost),
    ("hosts admit", Call::AdmitHost),
    ("hosts remove", Call::RemoveHost),
    ("cluster bootstrap", Call::ClusterBootstrap),
    ("cluster choose", Call::ClusterChoose),
    ("cluster recover", Call::ClusterRecover),
];

#[test]
fn reason_is_required_when_the_rpc_requires_it() {
    for (name, call) in COMMANDS {
        let mut command = &Arguments::command();
        for word in name.split(' ') {
            command =
                command.find_subcommand(word).unwrap_or_else(|| panic!("{name} is not a command"));
        }
        let reason = command.get_arguments().find(|option| option.get_long() == Some("reason"));
        let is_required = reason.is_some_and(clap::Arg::is_required_set);
        assert_eq!(is_required, call.rules().requires_reason, "{name}");
    }
    // `rollback` checks the reason itself, because only `--quarantine` needs one. `recover` has a
    // default reason.
    let exempt = [Call::RollbackAndQuarantine, Call::MarkHostLost];
    let needing_reason =
        Call::ALL.iter().filter(|call| call.rules().requires_reason && !exempt.contains(call));
    for call in needing_reason {
        assert!(COMMANDS.iter().any(|(_, listed)| listed == call), "{call:?} has no command here");
    }
}
