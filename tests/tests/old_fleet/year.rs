//! The life of the application `shop`: ten months of development, then three of nightly restarts.

use std::time::Duration;

use model::{
    JobName, Release,
    definition::{Definition, JobDefinition, Schedule, ServiceDefinition},
    fleet::{
        JobEnd, Operator, Provenance, PushOptions, Request, Revert, SecretsChange, SecretsGrant,
    },
    time::WallTime,
};

use crate::world::{Fault, SERVICES, World, name};

/// 2023-03-01, so that no screen has a time of the current year.
const START_MS: u64 = 1_677_628_800_000;
const HOUR_MS: u64 = 3_600_000;
const DAYS: u64 = 400;
const DAYS_BETWEEN_PUSHES: u64 = 5;
/// The number of the last push, which is on day 305.
pub(crate) const LAST_PUSH: u64 = 61;

/// Forty hexadecimal digits whose order does not follow that of the numbers.
fn hash(number: u64) -> String {
    format!("{:08x}", (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32).repeat(5)
}

pub(crate) fn commit(number: u64) -> String {
    hash(1000 + number)
}

fn job() -> JobName {
    "invoices".parse().unwrap()
}

fn release(number: u64) -> Release {
    let service = |service| ServiceDefinition {
        name: name(service),
        line: 1,
        keys: Default::default(),
        soak: Duration::ZERO,
    };
    let job = JobDefinition {
        name: job(),
        line: 1,
        service: name("worker"),
        command: vec!["bin/invoices".into()],
        schedule: Schedule { cron: "0 5 * * *".into(), zone: "UTC".into() },
        timeout: Duration::from_secs(3600),
    };
    let definition = Definition {
        name: "shop".parse().ok(),
        services: SERVICES.map(service).into(),
        jobs: vec![job],
        ..Definition::default()
    };
    Release {
        id: format!("dir-{}", hash(number)).parse().unwrap(),
        source: format!("/srv/shop/{number}"),
        migrates: number.is_multiple_of(2),
        schema: None,
        definition: Some(definition.into()),
        secrets: None,
    }
}

/// A push to `web`, and `also` to these services.
pub(crate) fn push(number: u64, also: &[&str]) -> Request {
    Request::Push {
        release: release(number),
        policy: None,
        provenance: Provenance {
            git_rev: commit(number),
            subject: format!("Change {number}"),
            ..Provenance::default()
        },
        options: PushOptions {
            also: also.iter().copied().map(name).collect(),
            ..Default::default()
        },
    }
}

pub(crate) fn ann(reason: &str) -> Operator {
    Operator::new("ann", reason)
}

fn rollback() -> Request {
    Request::Revert(Revert { also: vec![name("worker")], ..Revert::default() })
}

fn deploy(world: &mut World, number: u64) {
    world.fault = match number {
        6 | 30 | 58 => Some(Fault::Migration),
        3 | 21 | 55 => Some(Fault::Crash),
        _ => None,
    };
    // These migrations fail in a push of `web` alone, which quarantines them in `worker` too.
    let also: &[&str] = if matches!(number, 6 | 58) { &[] } else { &["worker"] };
    world.submit("web", ann(""), push(number, also));

    match number {
        0 => {
            for service in SERVICES {
                let grant = SecretsGrant { future_hosts: true, ..SecretsGrant::default() };
                world.submit(service, ann(""), Request::GrantSecrets(grant));
            }
        }
        53 => world.submit("web", ann("the cart is slow"), rollback()),
        54 => {
            let request = Request::Quarantine { release: release(53).id };
            world.submit("web", ann("it leaks memory"), request);
        }
        _ => (),
    }
}

pub(crate) fn old_fleet() -> World {
    let mut world = World::new(WallTime(START_MS));
    for day in 0..DAYS {
        let hour = |hour| WallTime(START_MS + (24 * day + hour) * HOUR_MS);
        let number = day / DAYS_BETWEEN_PUSHES;
        if number > LAST_PUSH || day % 30 == 7 {
            world.wall = hour(3);
            for service in SERVICES {
                world.submit(service, Operator::new("cron", ""), Request::Restart);
            }
        }
        if day > 0 {
            world.wall = hour(5);
            let failure = JobEnd::Failed { reason: "exited with code 2".into() };
            world.run_job(
                "worker",
                &job(),
                if day % 90 == 0 { failure } else { JobEnd::Succeeded },
            );
        }
        if day % 45 == 1 {
            world.wall = hour(10);
            let change = SecretsChange {
                also: vec![name("worker")],
                set: Some((u128::from(day).into(), ["API_KEY".to_owned()].into())),
                ..SecretsChange::default()
            };
            world.submit("web", ann(""), Request::ChangeSecrets(change));
        }
        if day.is_multiple_of(DAYS_BETWEEN_PUSHES) && number <= LAST_PUSH {
            world.wall = hour(14);
            deploy(&mut world, number);
        }
    }
    world
}
