//! Examples for `--help`, the man pages and the command reference.

/// One example a line. They are looked up by the command name at their start.
const EXAMPLES: &str = r#"setup root@h1 root@h2 root@h3
setup root@h4 --only --service worker
setup --service web --domain shop.example.com --install
init
init --name blog --service blog --port 9000
push . --wait
push docker-daemon:shop --wait
push ./result --service web --dry-run
status
status web --follow
rollback --wait
rollback shop --to r12 --wait
rollback web --to dir-3f0c91a2 --dry-run
restart web --wait
secrets set DATABASE_URL --wait
secrets import ~/prod.env --wait
secrets unset OLD_TOKEN --wait
secrets list
secrets apply --wait
secrets discard
secrets grant h4
secrets revoke h4
watch web
watch web --release 1a2b3c4 --timeout 10m
history web --limit 5
pack ./dist
sign r12 --service web --key ~/.ssh/id_ed25519
logs web --follow
logs web --since 10m --grep timeout
run web -- bin/rails console
run web --detach -- bin/backfill
run --job cleanup
runs list web
runs logs nightly-report
runs logs h1.5f0c2a91d3e7 web --follow
runs stop h1.5f0c2a91d3e7 web
events web --follow
ui
explain host_silent
policy show web > policy.toml
policy set soak=30s web
policy set policy.toml web
pause web
resume web
abort web
approve r12 web
gate open office-hours web --reason "urgent fix"
freeze --reason "incident in progress"
thaw
quarantine list web
quarantine add dir-3f0c91a2 web --reason "wrong prices"
quarantine lift dir-3f0c91a2 --service web --reason "the cache was down"
locks list
locks break h2 --service web --reason "h2 is powered off"
migration show web
migration resolve dir-3f0c91a2 succeeded --service web --reason "checked"
migration retry dir-3f0c91a2 --service web --reason "database is back"
contract web --wait
schema show web
schema set --backup 41 --service web --reason "restored"
stop web --reason "database maintenance" --wait
start web --wait
data save web --to ~/web.tar
data restore web --from web.tar
data move web --to h2
hosts list
hosts drain h2 --wait
hosts admit h2 --wait
hosts exclude h2 --reason "waiting for a new disk"
hosts include h2
remove blog --dry-run
remove worker --host h2
remove blog redis --delete-data
hosts remove h2 --reason "machine destroyed"
hosts configure alerts.toml
hosts configure limits.toml --service web
hosts configure alerts.toml --remove
hosts upgrade --dry-run
hosts uninstall h3
hosts requests --service web --min-status 400
system push ./result --wait
system rollback --wait
system reboot --if-needed --wait
system pack web=./result db=./result-1
system sign r12 --key ~/.ssh/id_ed25519
system status
system history
system watch
system events --follow
system pause
system resume
system abort
system approve r12
cluster show
cluster backup --folder ~/backups --secrets
recover --dry-run
recover --lost h1
recover root@h1
cluster recover --lost h2 h3 --reason "zone lost" --dry-run
cluster bootstrap --without h3 --reason "hardware failure"
cluster choose --host h1 --reason "the log missed a push"
cluster raise-level --reason "the old agent is no longer needed"
cluster require-tls
fleets add prod --agent 10.0.0.1,10.0.0.2 --tls ~/ann
fleets list
fleets use staging
fleets remove staging
whoami
people join
people add ci --role deployer --service web
people remove bob --reason "left the company"
people list
ca renew
ca replace root@h1 root@h2
ca person ci
ca new prod
ca host h1 h2 h3
ban add --person bob --reason "laptop stolen"
ban list
ban lift --person bob
completions bash > ~/.local/share/bash-completion/completions/deployinator
man --dir ~/.local/share/man/man1"#;

/// The maximum number of examples per command. It matters for a command with subcommands, which
/// matches all of theirs.
const MAX_EXAMPLES: usize = 3;

/// Returns the examples of a command such as `hosts drain`, without the program's name.
pub(in crate::args) fn examples(path: &str) -> impl Iterator<Item = &'static str> {
    let is_of_path = move |example: &&str| {
        example.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    EXAMPLES.lines().filter(is_of_path).take(MAX_EXAMPLES)
}
