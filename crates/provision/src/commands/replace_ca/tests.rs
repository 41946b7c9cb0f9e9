use std::net::SocketAddr;

use model::{HostId, Role};
use serde_json::json;

use super::*;
use crate::{
    inspect::facts::Facts,
    local::Record,
    record::files::{self, ConfigFiles},
};

fn id(name: &str) -> HostId {
    name.parse().unwrap()
}

/// Host number `number`, whose inventory lists h1 and itself (h1 lists h2). Its agent reports
/// `members` as the cluster's hosts, or does not respond if `members` is empty.
fn host(number: u8, members: &[&str]) -> SurveyedHost {
    let entry = |number| (id(&format!("h{number}")), SocketAddr::from(([10, 0, 0, number], 7100)));
    let (name, address) = entry(number);
    let files = [
        (files::HOST_FILE, files::host(&name, address, None)),
        (files::FLEET_FILE, files::fleet(&id("prod"), &id("ann"))),
        (files::INVENTORY_FILE, files::inventory(&[entry(1), entry(number.max(2))], 2)),
        ("mine.toml", "people.ci.role = 'deployer'\nservice.web.port = 8080".to_owned()),
    ];
    let files = ConfigFiles(files.map(|(name, text)| (name.to_owned(), text)).into());
    let facts = Facts { files, ca: Some("old CA".into()), ..Facts::default() };
    let hosts: Vec<_> = members.iter().map(|name| json!({ "host": name })).collect();
    let view = serde_json::from_value(
        json!({ "cluster": "c1", "stale": null, "hosts": hosts, "voters": hosts }),
    )
    .unwrap();
    SurveyedHost {
        host: Host { ssh: name.as_str().parse().unwrap(), requested_address: None, facts },
        view: (!members.is_empty()).then_some(view),
    }
}

fn plan(hosts: Vec<SurveyedHost>, without: &[&str], admin: &str) -> Result<Plan, Failure> {
    let args = ReplaceCa {
        hosts: hosts.iter().map(|it| it.host.ssh.clone()).collect(),
        without: without.iter().copied().map(id).collect(),
        ..ReplaceCa::default()
    };
    Plan::new(hosts, &args, id(admin))
}

#[test]
fn every_member_must_be_named_or_skipped() {
    for (members, command) in
        [(&["h1", "h3"][..], "ca replace h1 root@h3`"), (&[], "ca replace h1 root@h2`")]
    {
        let failure = plan(vec![host(1, members)], &[], "ann").err().unwrap();
        assert!(failure.next.as_ref().unwrap().contains(command), "{failure:?}");
    }
    let partial = plan(vec![host(1, &["h1", "h2"])], &["h2"], "ann").unwrap();
    assert_eq!((partial.skipped, partial.keeps_majority), ([id("h2")].into(), false));
    assert!(plan(vec![host(1, &["h1"])], &["h2"], "ann").unwrap().skipped.is_empty());
}

#[test]
fn another_fleet_of_the_same_name_is_refused() {
    let with_other_ca = |number| {
        let mut other = host(number, &[]);
        other.host.facts.ca = Some("another CA".into());
        plan(vec![host(1, &["h1"]), other], &[], "ann")
    };
    assert!(with_other_ca(3).err().unwrap().text.contains("not in the fleet of h1"));
    assert!(with_other_ca(2).is_ok(), "the inventory lists h2");
}

#[test]
fn the_admin_gets_a_role_and_the_others_are_listed() {
    let as_admin = |name| plan(vec![host(1, &["h1"])], &[], name);
    assert!(!as_admin("ann").unwrap().edits[0].is_change());
    let plan = as_admin("bob").unwrap();
    assert_eq!(plan.edits[0].settings.people["bob"].role, Role::Admin);
    assert_eq!(plan.people(), [("ann", Role::Admin), ("ci", Role::Deployer)].into());
    assert!(as_admin("ci").err().unwrap().text.contains("limits the rights of ci"));
}

#[test]
fn a_fleet_saved_under_another_name_is_refused() {
    let mut plan = plan(vec![host(1, &[]), host(2, &[])], &[], "ann").unwrap();
    plan.edits[0].host.facts.saved_as = Some("shop".into());
    plan.edits[1].host.facts.ca = Some("new CA".into());
    let check = |name, ca| plan.check_folder(&id(name), &Record::new(id("ann")), ca, true);

    let failure = check("staging", None).unwrap_err();
    assert!(failure.text.contains("fleet prod (saved here as shop)"), "{failure:?}");
    assert!(failure.next.unwrap().contains("`--fleet shop`"));
    assert!(check("shop", None).is_ok());
    assert!(check("prod", Some("new CA")).is_ok(), "h1 has missed the new CA");
}

#[test]
fn the_folder_of_another_fleet_is_refused() {
    let plan = plan(vec![host(1, &["h1"])], &[], "ann").unwrap();
    let mut record = Record::new(id("ann"));
    assert!(plan.check_folder(&id("test"), &record, None, false).is_err());
    assert!(plan.check_folder(&id("test"), &record, None, true).is_ok());
    record.hosts.push(RecordedHost {
        name: id("h1"),
        ssh: "other".parse().unwrap(),
        agent: String::new(),
    });
    assert!(plan.check_folder(&id("prod"), &record, Some("another CA"), true).is_err());
    assert!(plan.check_folder(&id("prod"), &record, Some("old CA"), false).is_ok());
}
