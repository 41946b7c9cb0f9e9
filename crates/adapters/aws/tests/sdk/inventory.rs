//! EC2 discovery.

use std::{collections::BTreeSet, time::Duration};

use aws::{AddressKind, Ec2Inventory, Fleet};
use fakeaws::{Fault, FaultKind, InstanceAction, NewInstance};
use model::HostId;
use ports::{FaultKind as Kind, Inventory as _, ListedHost, ListedState};

use crate::fixture::{REGION, TAG, TestAccount, unique_ip, wait_for};

fn inventory(account: &TestAccount, address: AddressKind) -> Ec2Inventory {
    let tags = [(TAG.0.to_owned(), vec![TAG.1.to_owned()])].into();
    let inventory = account.session().inventory(Fleet {
        tags,
        address,
        port: 7100,
        poll: Duration::from_millis(50),
    });
    // The leader polls without the per-host delay.
    inventory.set_leading(true);
    inventory
}

fn host_states(listed: &[ListedHost]) -> BTreeSet<(String, ListedState)> {
    listed.iter().map(|listed| (listed.host.to_string(), listed.state)).collect()
}

async fn wait_for_list(
    inventory: &Ec2Inventory,
    description: &str,
    wanted: &[(&str, ListedState)],
) {
    let wanted: BTreeSet<_> =
        wanted.iter().map(|(host, state)| ((*host).to_owned(), *state)).collect();
    wait_for(description, async || host_states(&inventory.list().await.expect("list")) == wanted)
        .await;
}

#[tokio::test]
async fn lists_only_instances_with_fleet_tags() {
    let account = TestAccount::new().await;
    let ip = unique_ip();
    let other = unique_ip();
    let id = account.instance(ip).await;
    let tags = [(TAG.0.to_owned(), "staging".to_owned())].into();
    let new = NewInstance { private_ipv4: Some(other), tags, ..NewInstance::default() };
    account.control.launch(&new).await.unwrap();
    let inventory = inventory(&account, AddressKind::PrivateIpv4);
    let listed = inventory.list().await.expect("first listing");
    let [host] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((host.host.as_str(), host.address), (id.as_str(), (ip, 7100).into()));
    assert_eq!((host.zone.as_deref(), host.state), (Some("eu-central-1a"), ListedState::Present));
    assert!(host.launched > 0);
    let late = account.instance(unique_ip()).await;
    let both = [(id.as_str(), ListedState::Present), (late.as_str(), ListedState::Present)];
    wait_for_list(&inventory, "a host that came later", &both).await;
}

#[tokio::test]
async fn every_page_is_read() {
    let account = TestAccount::new().await;
    let mut ids = BTreeSet::new();
    for n in 0..1_203_u32 {
        let private_ipv4 = Some((0x0a00_0001 + n).into());
        let tags = [(TAG.0.to_owned(), TAG.1.to_owned())].into();
        let new = NewInstance { private_ipv4, tags, ..NewInstance::default() };
        ids.insert(account.control.launch(&new).await.unwrap().id);
    }
    let listed = inventory(&account, AddressKind::PrivateIpv4).list().await.expect("list");
    assert_eq!(listed.iter().map(|listed| listed.host.to_string()).collect::<BTreeSet<_>>(), ids);
    assert!(account.calls("ec2:DescribeInstances").await >= 2, "expected several pages");
}

#[tokio::test]
async fn termination_is_permanent_but_stop_is_not() {
    let account = TestAccount::new().await;
    let gone = account.instance(unique_ip()).await;
    let stopped = account.instance(unique_ip()).await;
    let inventory = inventory(&account, AddressKind::PrivateIpv4);
    let present = ListedState::Present;
    let terminated = ListedState::Terminated;
    wait_for_list(&inventory, "both", &[(&gone, present), (&stopped, present)]).await;
    account.control.act(&stopped, InstanceAction::Stop).await.unwrap();
    wait_for_list(&inventory, "the stopped instance to be unlisted", &[(&gone, present)]).await;
    account.control.act(&gone, InstanceAction::Terminate).await.unwrap();
    wait_for_list(&inventory, "the termination", &[(&gone, terminated)]).await;
    account.control.act(&gone, InstanceAction::Forget).await.unwrap();
    account.control.act(&stopped, InstanceAction::Start).await.unwrap();
    wait_for_list(
        &inventory,
        "the stopped one to be back",
        &[(&gone, terminated), (&stopped, present)],
    )
    .await;
}

#[tokio::test]
async fn termination_is_detected_after_tag_removal() {
    let account = TestAccount::new().await;
    let gone = account.instance(unique_ip()).await;
    let untagged = account.instance(unique_ip()).await;
    for id in [&gone, &untagged] {
        account.control.set_tags(id, &[].into()).await.unwrap();
    }
    account.control.act(&gone, InstanceAction::Terminate).await.unwrap();
    let inventory = inventory(&account, AddressKind::PrivateIpv4);
    assert_eq!(inventory.list().await.expect("list"), []);
    let hosts: BTreeSet<HostId> =
        [&gone, &untagged, &"i-0ffffffffffffffff".to_owned()].map(|id| id.parse().unwrap()).into();
    wait_for("termination of the untagged instance", async || {
        let found = inventory.terminated(&hosts).await.expect("query");
        assert!(found.iter().all(|host| host.as_str() == gone), "{found:?}");
        !found.is_empty()
    })
    .await;
}

#[tokio::test]
async fn failed_poll_keeps_previous_listing() {
    let account = TestAccount::new().await;
    let id = account.instance(unique_ip()).await;
    let inventory = inventory(&account, AddressKind::PrivateIpv4);
    wait_for_list(&inventory, "the host", &[(&id, ListedState::Present)]).await;
    for kind in [FaultKind::Throttle, FaultKind::Html, FaultKind::CutAnswer, FaultKind::LoseAnswer]
    {
        account.control.reset_calls().await.unwrap();
        account.control.add_fault(&Fault::new("ec2:*", kind).calls(1)).await.unwrap();
        wait_for(&format!("{kind:?} to be injected"), async || {
            assert_eq!(
                host_states(&inventory.list().await.expect("cached listing")).len(),
                1,
                "{kind:?}"
            );
            account.control.faults().await.unwrap().is_empty()
        })
        .await;
    }
    assert_eq!(host_states(&inventory.list().await.expect("list")).len(), 1);
}

#[tokio::test]
async fn termination_is_detected_during_zone_outage() {
    let account = TestAccount::new().await;
    let zones = ["a", "b"].map(|letter| format!("{REGION}{letter}"));
    let impaired = account.instance_in(Some(&zones[0]), unique_ip()).await;
    let gone = account.instance_in(Some(&zones[1]), unique_ip()).await;
    let inventory = inventory(&account, AddressKind::PrivateIpv4);
    let present = ListedState::Present;
    let terminated = ListedState::Terminated;
    wait_for_list(&inventory, "both", &[(&impaired, present), (&gone, present)]).await;
    account.control.set_disrupted_zones(&[&zones[0]]).await.unwrap();
    account.control.act(&gone, InstanceAction::Terminate).await.unwrap();
    wait_for_list(&inventory, "the termination", &[(&impaired, present), (&gone, terminated)])
        .await;
}

#[tokio::test]
async fn first_poll_failure_is_reported() {
    let account = TestAccount::new().await;
    account.control.add_fault(&Fault::new("ec2:*", FaultKind::Denied)).await.unwrap();
    let inventory = inventory(&account, AddressKind::PrivateIpv4);
    let fault = inventory.list().await.expect_err("access denied");
    assert_eq!(fault.kind, Kind::Permanent);
    let message = ports::fault::Chain(&fault).to_string();
    assert!(
        message.starts_with("list the instances with tag deployinator:cluster=prod: "),
        "{message}"
    );
    assert!(message.contains("may not ec2:DescribeInstances"), "{message}");
    let again = inventory.list().await.expect_err("listing should still fail");
    assert_eq!(ports::fault::Chain(&again).to_string(), message, "the error is cached");
}

#[tokio::test]
async fn repeated_listing_uses_the_cache() {
    let account = TestAccount::new().await;
    account.instance(unique_ip()).await;
    let tags = [(TAG.0.to_owned(), vec![TAG.1.to_owned()])].into();
    let fleet =
        Fleet { tags, address: AddressKind::PrivateIpv4, port: 1, poll: Duration::from_secs(600) };
    let inventory = account.session().inventory(fleet);
    for _ in 0..500 {
        inventory.list().await.expect("list");
    }
    assert_eq!(account.calls("ec2:DescribeInstances").await, 1);
}

#[tokio::test]
async fn listing_uses_configured_address_kind() {
    let account = TestAccount::new().await;
    let tags = || [(TAG.0.to_owned(), TAG.1.to_owned())].into();
    let public = "203.0.113.7".parse().unwrap();
    let ipv6 = "fd00::7".parse().unwrap();
    let private_ipv4 = Some(unique_ip());
    let new = NewInstance {
        private_ipv4,
        public_ipv4: Some(public),
        tags: tags(),
        ..NewInstance::default()
    };
    account.control.launch(&new).await.unwrap();
    let new = NewInstance {
        private_ipv4: Some(unique_ip()),
        ipv6: Some(ipv6),
        tags: tags(),
        ..NewInstance::default()
    };
    account.control.launch(&new).await.unwrap();
    let addresses = async |kind| {
        let listed = inventory(&account, kind).list().await.expect("list");
        listed.into_iter().map(|listed| listed.address.ip()).collect::<Vec<_>>()
    };
    assert_eq!(addresses(AddressKind::PublicIpv4).await, [std::net::IpAddr::V4(public)]);
    assert_eq!(addresses(AddressKind::Ipv6).await, [std::net::IpAddr::V6(ipv6)]);
    assert_eq!(addresses(AddressKind::PrivateIpv4).await.len(), 2);
}
