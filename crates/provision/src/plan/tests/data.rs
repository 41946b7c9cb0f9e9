//! Adding a host to a service with persistent folders.

use api::v1;

use super::*;

/// The status of `web` on h1, with a persistent folder and this value of `data`.
pub(super) fn web_status(data: Option<&str>) -> v1::ServiceStatus {
    let setting = |key: &str, value: String| v1::Setting { key: key.into(), value };
    let mut settings = vec![setting("persistent", r#"["pages"]"#.into())];
    settings.extend(data.map(|mode| setting("data", format!("{mode:?}"))));
    let web = v1::ServiceDefinition { service: "web".into(), settings, ..Default::default() };
    let release = v1::Release {
        id: "dir-1".into(),
        source: "/releases/1".into(),
        definition: Some(v1::Definition { services: vec![web], ..Default::default() }),
        ..Default::default()
    };
    v1::ServiceStatus {
        service: "web".into(),
        completed: Some(release),
        hosts: vec![v1::HostStatus { host: "h1".into(), ..Default::default() }],
        ..Default::default()
    }
}

#[test]
fn added_host_needs_confirmation_without_the_data_key() {
    let mut fleet = Fleet::running(1).with_new_hosts(1);
    fleet.status.services = vec![web_status(Some("per-host"))];
    assert!(fleet.whole_plan("h2").unwrap().warnings_to_confirm.is_empty());

    fleet.status.services = vec![web_status(None)];
    let warning = fleet.whole_plan("h2").unwrap().warnings_to_confirm.concat();
    assert!(["h2 will", "pages", "data = "].iter().all(|it| warning.contains(it)), "{warning}");

    fleet.apply();
    assert!(fleet.whole_plan("h2").unwrap().warnings_to_confirm.is_empty());
}

#[test]
fn standby_host_gets_the_command_that_brings_the_data() {
    let mut fleet = Fleet::running(1).with_new_hosts(1);
    fleet.status.services = vec![web_status(Some("exclusive"))];
    for (owner, command) in [("h1", "data move web --to h2"), ("lost", "data restore web")] {
        fleet.status.services[0].data_host = Some(owner.into());
        let plan = fleet.whole_plan("h2").unwrap();
        assert!(plan.warnings_to_confirm.is_empty());
        assert!(plan.standby_notes.concat().contains(command), "{:?}", plan.standby_notes);
    }
}
