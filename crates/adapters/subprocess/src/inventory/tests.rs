use ports::fault::Chain;

use super::*;
use crate::script::Script;

const H1: &str = r#"{"host": "h1", "address": "10.0.0.1"}"#;
const H2: &str = r#"{"host": "h2", "address": "10.0.0.2"}"#;
const H2_GONE: &str = r#"{"host": "h2", "address": "10.0.0.2", "state": "terminated"}"#;

pub(super) fn options(program: Program) -> InventoryOptions {
    let host = "h1".parse().unwrap();
    let advertise = "10.0.0.1:7400".parse().unwrap();
    InventoryOptions {
        program,
        poll: Duration::from_secs(30),
        port: 7400,
        host,
        advertise,
        loopback_only: false,
    }
}

/// An inventory whose program counts its runs, and prints the file `hosts`.
fn listing(lines: &[&str]) -> (Script, ProgramInventory) {
    let script = Script::new("echo >>runs; cat hosts");
    script.write("hosts", &lines.join("\n"));
    let inventory = ProgramInventory::new(options(script.program("inventory")));
    (script, inventory)
}

fn h2() -> BTreeSet<HostId> {
    ["h2".parse().unwrap()].into()
}

fn backdate_last_run(inventory: &ProgramInventory, seconds: u64) {
    inventory
        .state
        .send_modify(|state| state.last.as_mut().unwrap().ended -= Duration::from_secs(seconds));
}

#[tokio::test]
async fn all_fields_are_read() {
    let full = r#"{"host": "h3", "address": "[fd00::3]:7", "zone": "a", "launched": 9, "state": "present"}"#;
    let (_script, inventory) = listing(&[full, "", H1, H2_GONE]);
    let listed = |host: &str, address: &str, state| ListedHost {
        host: host.parse().unwrap(),
        address: address.parse().unwrap(),
        zone: None,
        group: None,
        launched: 0,
        state,
    };
    let expected = [
        listed("h2", "10.0.0.2:7400", ListedState::Terminated),
        listed("h1", "10.0.0.1:7400", ListedState::Present),
        ListedHost {
            zone: Some("a".into()),
            launched: 9,
            ..listed("h3", "[fd00::3]:7", ListedState::Present)
        },
    ];
    assert_eq!(inventory.list().await.unwrap(), expected);
    assert_eq!(inventory.notice(), None);
}

#[tokio::test]
async fn launch_time_may_have_a_fraction_or_quotes() {
    for launched in ["1767225600.0", "1767225600.25", "\"1767225600\""] {
        let (_script, inventory) =
            listing(&[&H1.replace('}', &format!(", \"launched\": {launched}}}"))]);
        assert_eq!(inventory.list().await.unwrap()[0].launched, 1_767_225_600);
    }
}

#[tokio::test]
async fn invalid_output_is_reported_without_terminating_hosts() {
    for (line, expected) in [
        ("", "sh lists no running hosts; correct the program, or inventory.command"),
        ("<html>", "invalid line 2: \"<html>\" is not an object like {\"host\""),
        (r#"["h1", "10.0.0.1", null, null, null]"#, "is not an object"),
        (r#"{"host": "h1", "addr"#, "invalid line 2: EOF while parsing a string at column"),
        (&format!("[{H1}]"), "as `jq -c '.[]'` does"),
        ("{\n  \"host\": \"h1\"\n}", "on one line, as `jq -c` does"),
        (&H1.replace('}', r#", "launched": "2026-01-01"}"#), "`launched` must be a number"),
        (&H1.replace('}', r#", "launched": 1.5e30}"#), "`launched` must be a number"),
        (r#"{"host": "h1"}"#, "missing field `address`"),
        (r#"{"host": "h 1", "address": "10.0.0.1"}"#, "may contain only letters"),
        (r#"{"host": "h1", "address": "h1.example"}"#, "is neither IP nor IP:PORT"),
        (r#"{"host": "h3", "address": "0.0.0.0"}"#, "other hosts cannot reach 0.0.0.0:7400"),
        (
            r#"{"host": "h1", "address": "10.0.0.1", "zone": "a b"}"#,
            "the zone \"a b\" may contain only",
        ),
        (
            r#"{"host": "h1", "address": "10.0.0.1", "state": "off"}"#,
            "expected `present` or `terminated`",
        ),
        (r#"{"host": "h1", "address": "10.0.0.1", "status": "x"}"#, "unknown field `status`"),
        (
            r#"{"host": "h1", "address": "10.0.0.9"}"#,
            "at 10.0.0.9:7400, but agent.advertise is 10.0.0.1:7400",
        ),
        (&H2_GONE.replace("h2", "h1"), "lists h1 as terminated, but runs on it"),
        (&format!("{H1}\n{H1}"), "lists h1 twice"),
        (&format!("{H1}\n{}", H1.replace("h1", "h3")), "lists both h1 and h3 at 10.0.0.1:7400"),
    ] {
        let (_script, inventory) = listing(&[H2_GONE, line]);
        let fault = inventory.confirm_terminated(h2()).await.unwrap_err();
        assert!(Chain(&fault).to_string().contains(expected), "{line}: {}", Chain(&fault));
        assert!(inventory.notice().unwrap().contains(expected));
    }
}

#[tokio::test]
async fn failed_run_is_ignored_and_zone_is_kept() {
    let (script, inventory) =
        listing(&[r#"{"host": "h1", "address": "10.0.0.1", "zone": "a"}"#, H2_GONE]);
    assert_eq!(inventory.own_zone().await.as_deref(), Some("a"));
    script.replace("cat hosts; echo page 2 failed >&2; exit 1");
    let fault = inventory.confirm_terminated(h2()).await.unwrap_err();
    assert_eq!(
        Chain(&fault).to_string(),
        "run the inventory program: sh exited with code 1: page 2 failed"
    );
    assert_eq!(inventory.own_zone().await.as_deref(), Some("a"));
}

#[tokio::test]
async fn zone_is_read_again_after_a_failed_first_run() {
    let (script, inventory) = listing(&["not a host"]);
    assert_eq!(inventory.own_zone().await, None);

    script.write("hosts", r#"{"host": "h1", "address": "10.0.0.1", "zone": "a"}"#);
    backdate_last_run(&inventory, 30);
    assert_eq!(inventory.own_zone().await.as_deref(), Some("a"));
}

#[tokio::test]
async fn without_tls_only_loopback_is_accepted() {
    let (script, _) = listing(&[H1]);
    let options = InventoryOptions { loopback_only: true, ..options(script.program("inventory")) };
    let fault = ProgramInventory::new(options).list().await.unwrap_err();
    assert!(fault.source.to_string().contains("requires transport.tls"), "{}", Chain(&fault));
}

#[tokio::test]
async fn cached_termination_ignores_reused_host_name() {
    let (script, inventory) = listing(&[H1, H2_GONE]);
    assert_eq!(inventory.confirm_terminated(h2()).await.unwrap(), h2());
    script.write("hosts", &[H1, H2, H2_GONE].join("\n"));
    assert_eq!(inventory.list().await.unwrap()[0].state, ListedState::Terminated);
    assert_eq!(inventory.confirm_terminated(h2()).await.unwrap(), [].into());
}

#[tokio::test]
async fn list_is_cached_and_blocks_only_when_very_stale() {
    let (script, inventory) = listing(&[H1]);
    let (first, second) = tokio::join!(inventory.list(), inventory.list());
    assert_eq!(first.unwrap(), second.unwrap());
    inventory.list().await.unwrap();
    assert!(!inventory.state.borrow().is_running);
    assert_eq!(script.lines("runs").len(), 1);

    script.write("hosts", &[H1, H2].join("\n"));
    backdate_last_run(&inventory, 30);
    assert_eq!(inventory.list().await.unwrap().len(), 1, "the run is in the background");
    inventory.state.subscribe().wait_for(|state| !state.is_running).await.unwrap();
    assert_eq!(inventory.list().await.unwrap().len(), 2);

    script.write("hosts", H1);
    backdate_last_run(&inventory, 90);
    assert_eq!(inventory.list().await.unwrap().len(), 1);
    assert_eq!(script.lines("runs").len(), 3);
}

#[tokio::test]
async fn only_leader_reports_unlisted_hosts() {
    let (_script, inventory) = listing(&[H1]);
    let notice = async || {
        inventory.confirm_terminated(h2()).await.unwrap();
        inventory.notice()
    };
    assert_eq!(inventory.terminated(&h2()).await.unwrap(), [].into());
    assert!(notice().await.unwrap().starts_with("does not find h2 in the inventory;"));
    inventory.set_leading(false);
    assert_eq!(notice().await, None);
}

#[tokio::test]
async fn large_inventory_is_not_truncated() {
    let line = |n: u32| format!(r#"{{"host": "n{n}", "address": "10.1.{}.{}"}}"#, n / 256, n % 256);
    let (_script, inventory) = listing(&[&(0..10_000).map(line).collect::<Vec<_>>().join("\n")]);
    assert_eq!(inventory.list().await.unwrap().len(), 10_000);
    assert!(inventory.notice().unwrap().starts_with("does not find h1 in the inventory;"));
}
