use super::*;

const CHECK: &str =
    "balancer = { kind = 'check', port = 8999, interval = '1s', fall = 2, rise = 2 }";
const PROGRAM: &str = "balancer = { kind = 'program', command = ['/bin/true'] }";
const LOCAL: &str = "balancer = { kind = 'local', url = 'http://127.0.0.1:1' }";

fn table(lines: &str) -> Table {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("1.toml"), config::EXAMPLE).unwrap();
    std::fs::write(dir.path().join("2.toml"), format!("[service.api]\ninstances = 3\n{lines}"))
        .unwrap();
    let Ok(config::Loaded::Complete(settings)) = config::load(dir.path()) else {
        panic!("invalid: {lines}")
    };
    let (version, _) = crate::configuration::Configuration::new(dir.path(), *settings).on_disk();
    Table::of(&version, &"api".parse().unwrap()).unwrap()
}

/// The settings in effect for a service that started with the TOML lines `old`, after its files
/// changed to `new`.
fn applied(old: &str, new: &str, is_balancer_reloaded: bool) -> config::Service {
    let old = table(old);
    old.updated_from(
        &table(new),
        UpdateContext { scope: Scope::Launch, started_with: &old.keys, is_balancer_reloaded },
    )
    .settings
}

#[test]
fn reload_adds_updates_and_removes_balancers() {
    let other_port = CHECK.replace("8999", "8998");
    for (old, new, is_applied) in [
        ("", CHECK, true),
        (CHECK, &other_port, true),
        (PROGRAM, CHECK, true),
        (CHECK, PROGRAM, false),
        (CHECK, "", true),
        (PROGRAM, "", true),
        (&format!("beside = 9100\n{CHECK}"), "", false),
        (LOCAL, CHECK, false),
        (CHECK, LOCAL, false),
    ] {
        let [old, new] = [old, new].map(|lines| format!("port = 9000\n{lines}"));
        let expected = table(if is_applied { &new } else { &old }).settings.balancer;
        assert_eq!(applied(&old, &new, true).balancer, expected, "{old} to {new}");
        assert_eq!(
            applied(&old, &new, false).balancer,
            table(&old).settings.balancer,
            "without a reload"
        );
    }
}

#[test]
fn responder_keeps_address_while_change_is_pending() {
    let old = format!("port = 9000\n{CHECK}");
    assert_eq!(applied(&old, &format!("{old}\naddress = '127.0.0.9'"), true), table(&old).settings);
}

#[test]
fn port_change_ignores_instances_at_once() {
    let [old, new] = [9000, 9001].map(|port| format!("instances_at_once = 1\nport = {port}"));
    assert_eq!(applied(&old, &new, true).instances_at_once, None);
    assert_eq!(applied(&old, &format!("{old}\n{CHECK}"), true).instances_at_once, Some(1));
    let old = table(&old);
    let new = table(&new);
    for (started, at_once) in [(&old.keys, None), (&new.keys, Some(1))] {
        let restarted = UpdateContext {
            scope: Scope::Launch,
            started_with: started,
            is_balancer_reloaded: true,
        };
        assert_eq!(new.updated_from(&new, restarted).settings.instances_at_once, at_once);
    }
}

#[test]
fn turning_jobs_off_needs_no_restart() {
    let old = table("");
    let new = table("jobs = false");
    let context =
        UpdateContext { scope: Scope::Launch, started_with: &old.keys, is_balancer_reloaded: true };
    let reloaded = old.updated_from(&new, context);
    assert!(!reloaded.settings.allows_jobs());
    assert!(reloaded.pending(&old.keys, &new).is_empty());
}
