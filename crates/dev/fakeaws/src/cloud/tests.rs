//! Tests the state changes of instances and targets over time.

use std::time::Duration;

use super::*;
use crate::wire::{
    GroupOptions, InstanceAction, LaunchHook, LifecycleState, NewBalancer, NewInstance,
    SCALING_TAG, ScalingOptions, TerminationHook,
};

const SECOND: Duration = Duration::from_secs(1);

/// An account with one-second transitions, a group behind a load balancer, and one instance.
fn cloud() -> (Cloud, String, String) {
    let settings = Settings {
        pending: SECOND,
        stopping: SECOND,
        registration: SECOND,
        terminated_listed: 10 * SECOND,
        ..Settings::default()
    };
    let mut cloud = Cloud::new(settings, SystemTime::UNIX_EPOCH);
    let options = GroupOptions { deregistration_delay: 5 * SECOND, ..GroupOptions::default() };
    let group = cloud.make_group("web", options).unwrap().arn.clone();
    cloud.make_balancer(NewBalancer { name: "b".to_owned(), ..NewBalancer::default() }).unwrap();
    cloud.make_listener("b", ([127, 0, 0, 1], 80).into(), "web").unwrap();
    let new = NewInstance { private_ipv4: Some([10, 0, 0, 1].into()), ..NewInstance::default() };
    let id = cloud.launch(new, Duration::ZERO).unwrap().id.clone();
    (cloud, group, id)
}

fn state(cloud: &Cloud, id: &str, now: Uptime) -> &'static str {
    cloud.instance(id, now).map_or("gone", |instance| instance.view(now).state.leak())
}

fn health(cloud: &Cloud, group: &str, now: Uptime) -> Vec<TargetState> {
    let group = cloud.group(group).unwrap();
    group.targets.iter().map(|target| cloud.state(group, target, now)).collect()
}

#[test]
fn instance_state_advances_with_time() {
    let (mut cloud, _, id) = cloud();
    assert_eq!(
        (state(&cloud, &id, Duration::ZERO), state(&cloud, &id, SECOND)),
        ("pending", "running")
    );
    cloud.apply_action(&id, InstanceAction::Stop, 2 * SECOND).unwrap();
    assert_eq!(
        (state(&cloud, &id, 2 * SECOND), state(&cloud, &id, 3 * SECOND)),
        ("stopping", "stopped")
    );
    cloud.apply_action(&id, InstanceAction::Terminate, 4 * SECOND).unwrap();
    assert_eq!(
        (state(&cloud, &id, 4 * SECOND), state(&cloud, &id, 5 * SECOND)),
        ("shutting-down", "terminated")
    );
    assert_eq!(
        (state(&cloud, &id, 14 * SECOND), state(&cloud, &id, 15 * SECOND)),
        ("terminated", "gone")
    );
    assert!(cloud.apply_action(&id, InstanceAction::Start, 6 * SECOND).is_err());
    assert!(cloud.instance(&id, 6 * SECOND).unwrap().addresses(6 * SECOND).is_none());
}

#[test]
fn address_is_reserved_until_termination() {
    let (mut cloud, _, id) = cloud();
    let new = || NewInstance { private_ipv4: Some([10, 0, 0, 1].into()), ..NewInstance::default() };
    assert_eq!(cloud.launch(new(), SECOND).unwrap_err().code, "InvalidIPAddress.InUse");
    cloud.apply_action(&id, InstanceAction::Terminate, SECOND).unwrap();
    let second = cloud.launch(new(), SECOND).unwrap().id.clone();
    assert_eq!(cloud.instance_at([10, 0, 0, 1].into(), SECOND).unwrap().id, second);
}

#[test]
fn target_health_follows_check_thresholds() {
    let (mut cloud, group, id) = cloud();
    let registration_id = cloud.register(&group, &[(id, Some(80))], SECOND).unwrap()[0];
    assert_eq!(health(&cloud, &group, SECOND), [TargetState::Registering]);
    assert_eq!(cloud.next_check(&group, registration_id, SECOND), CheckStep::Wait(SECOND));
    assert_eq!(health(&cloud, &group, 2 * SECOND), [TargetState::Checking]);
    let mut check = |outcome| {
        cloud.record_check(&group, registration_id, Some(outcome), 3 * SECOND);
        health(&cloud, &group, 3 * SECOND)
    };
    let bad = || Err(Failure::Code(503));
    assert_eq!(check(bad()), [TargetState::Checking]);
    assert_eq!(check(Ok(())), [TargetState::Healthy]);
    assert_eq!(check(bad()), [TargetState::Healthy]);
    assert_eq!(check(bad()), [TargetState::Unhealthy(Failure::Code(503))]);
    assert_eq!(check(Err(Failure::Timeout)), [TargetState::Unhealthy(Failure::Timeout)]);
    assert_eq!(check(Ok(())), [TargetState::Unhealthy(Failure::Timeout)]);
    assert_eq!(check(Ok(())), [TargetState::Healthy]);
}

#[test]
fn drain_uses_the_delay_set_at_deregistration() {
    let (mut cloud, group, id) = cloud();
    let target = [(id, Some(80))];
    let registration_id = cloud.register(&group, &target, SECOND).unwrap()[0];
    cloud.record_check(&group, registration_id, Some(Ok(())), 2 * SECOND);
    cloud.deregister(&group, &target, 3 * SECOND).unwrap();
    cloud.group_mut(&group).unwrap().options.deregistration_delay = 100 * SECOND;
    cloud.deregister(&group, &target, 4 * SECOND).unwrap();
    let before = 8 * SECOND - Duration::from_millis(1);
    assert_eq!(health(&cloud, &group, before), [TargetState::Draining]);
    assert!(!cloud.is_due(before) && cloud.is_due(8 * SECOND));
    assert_eq!(health(&cloud, &group, 8 * SECOND), [TargetState::NotRegistered]);
    assert_eq!(cloud.next_check(&group, registration_id, before), CheckStep::End);
    assert_eq!(cloud.advance(8 * SECOND).len(), 1);
    assert!(cloud.group(&group).unwrap().targets.is_empty());
    assert!(cloud.register(&group, &target, 9 * SECOND).unwrap().len() == 1);
}

#[test]
fn reregistering_during_drain_restarts_checks() {
    let (mut cloud, group, id) = cloud();
    let target = [(id, Some(80))];
    let first = cloud.register(&group, &target, SECOND).unwrap()[0];
    assert!(
        cloud.register(&group, &target, SECOND).unwrap().is_empty(),
        "the target should already be registered"
    );
    let member = cloud.group(&group).unwrap().targets[0].member;
    cloud.deregister(&group, &target, 2 * SECOND).unwrap();
    let second = cloud.register(&group, &target, 3 * SECOND).unwrap()[0];
    assert_eq!(cloud.group(&group).unwrap().targets[0].member, member);
    assert_eq!(cloud.next_check(&group, first, 4 * SECOND), CheckStep::End);
    assert!(
        !cloud.record_check(&group, first, Some(Ok(())), 4 * SECOND),
        "a stale check was counted"
    );
    assert!(cloud.record_check(&group, second, Some(Ok(())), 4 * SECOND));
}

#[test]
fn routing_prefers_healthy_targets_and_fails_open() {
    let (mut cloud, group, id) = cloud();
    let registration_id = cloud.register(&group, &[(id.clone(), Some(80))], SECOND).unwrap()[0];
    let routable = |cloud: &Cloud, now| cloud.routable(&group, now).0.len();
    assert_eq!(routable(&cloud, 2 * SECOND), 0);
    for _ in 0..2 {
        cloud.record_check(&group, registration_id, Some(Err(Failure::Broken)), 2 * SECOND);
    }
    assert_eq!((routable(&cloud, 2 * SECOND), cloud.routable(&group, 2 * SECOND).1), (1, false));
    let other = cloud.launch(
        NewInstance { private_ipv4: Some([10, 0, 0, 2].into()), ..NewInstance::default() },
        SECOND,
    );
    let other = other.unwrap().id.clone();
    let other_registration =
        cloud.register(&group, &[(other.clone(), Some(80))], 2 * SECOND).unwrap()[0];
    cloud.record_check(&group, other_registration, Some(Ok(())), 3 * SECOND);
    let (targets, healthy) = cloud.routable(&group, 3 * SECOND);
    assert_eq!((targets.len(), targets[0].1, healthy), (1, ([10, 0, 0, 2], 80).into(), true));
    cloud.apply_action(&other, InstanceAction::Terminate, 4 * SECOND).unwrap();
    cloud.advance(4 * SECOND);
    assert_eq!(health(&cloud, &group, 4 * SECOND)[1], TargetState::Draining);
    assert_eq!(cloud.routable(&group, 4 * SECOND).0[0].1, ([10, 0, 0, 1], 80).into());
}

#[test]
fn termination_hook_delays_scale_in_until_completed() {
    let (mut cloud, _, id) = cloud();
    let tags = &mut cloud.instance_mut(&id, SECOND).unwrap().spec.tags;
    tags.insert(SCALING_TAG.to_owned(), "web".to_owned());
    assert!(cloud.scale_in(&id, SECOND).is_err(), "there is no such group");
    let hook = TerminationHook { name: "drain".to_owned(), timeout: 10 * SECOND, notifies: None };
    let options =
        ScalingOptions { hooks: vec![hook], before_hooks: 2 * SECOND, ..ScalingOptions::default() };
    cloud.put_scaling_group("web", options);
    cloud.scale_in(&id, SECOND).unwrap();
    assert_eq!(cloud.instance(&id, SECOND).unwrap().spec.lifecycle.as_deref(), Some("Terminated"));
    let answer = |cloud: &mut Cloud, answer, now| {
        cloud.answer_hook("web", "drain", &id, answer, now).map_err(|api_error| api_error.code)
    };
    assert_eq!(
        answer(&mut cloud, HookAnswer::Continue, 2 * SECOND),
        Err("ValidationError"),
        "the hook has not started"
    );
    assert_eq!(answer(&mut cloud, HookAnswer::Heartbeat, 12 * SECOND), Ok(()));
    assert!(!cloud.is_due(21 * SECOND) && cloud.is_due(22 * SECOND));
    assert_eq!(answer(&mut cloud, HookAnswer::Continue, 13 * SECOND), Ok(()));
    assert_eq!(
        answer(&mut cloud, HookAnswer::Continue, 13 * SECOND),
        Err("ValidationError"),
        "the hook is already complete"
    );
    cloud.advance(13 * SECOND);
    assert_eq!(state(&cloud, &id, 13 * SECOND), "shutting-down");
}

/// An instance that waits for the hook `launch` from second 1 to second 11.
fn cloud_with_launch_hook() -> (Cloud, String) {
    let (mut cloud, _, id) = cloud();
    cloud
        .instance_mut(&id, SECOND)
        .unwrap()
        .spec
        .tags
        .insert(SCALING_TAG.to_owned(), "web".to_owned());
    let options = ScalingOptions {
        launch_hooks: vec![LaunchHook { name: "launch".to_owned(), timeout: 10 * SECOND }],
        hooks: vec![TerminationHook {
            name: "drain".to_owned(),
            timeout: 5 * SECOND,
            notifies: None,
        }],
        ..ScalingOptions::default()
    };
    cloud.put_scaling_group("web", options);
    cloud.scale_out(&id, SECOND).unwrap();
    (cloud, id)
}

fn lifecycle_state(cloud: &mut Cloud, id: &str, now: Uptime) -> LifecycleState {
    if cloud.is_due(now) {
        cloud.advance(now);
    }
    cloud.lifecycle_states("web", now).unwrap()[id]
}

#[test]
fn launch_hook_answers_decide_the_state() {
    for (answer, at_once, after_timeout) in [
        (HookAnswer::Continue, LifecycleState::InService, LifecycleState::InService),
        (HookAnswer::Heartbeat, LifecycleState::Pending, LifecycleState::Pending),
        (HookAnswer::Abandon, LifecycleState::Terminating, LifecycleState::Terminated),
    ] {
        let (mut cloud, id) = cloud_with_launch_hook();
        cloud.answer_hook("web", "launch", &id, answer, 2 * SECOND).unwrap();
        assert_eq!(lifecycle_state(&mut cloud, &id, 2 * SECOND), at_once, "{answer:?}");
        assert_eq!(lifecycle_state(&mut cloud, &id, 11 * SECOND), after_timeout, "{answer:?}");
    }
}

#[test]
fn launch_hook_timeout_terminates_the_instance() {
    let (mut cloud, id) = cloud_with_launch_hook();
    assert!(cloud.answer_hook("web", "drain", &id, HookAnswer::Continue, 2 * SECOND).is_err());
    assert_eq!(lifecycle_state(&mut cloud, &id, 10 * SECOND), LifecycleState::Pending);
    assert!(cloud.answer_hook("web", "launch", &id, HookAnswer::Continue, 11 * SECOND).is_err());
    assert_eq!(lifecycle_state(&mut cloud, &id, 11 * SECOND), LifecycleState::Terminating);
    assert_eq!(lifecycle_state(&mut cloud, &id, 16 * SECOND), LifecycleState::Terminated);
}
