//! Format tests. During an upgrade the guard and the agent have different versions, so their files
//! must stay compatible.

mod guard;
mod machine;

use std::{fmt::Debug, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    End,
    ledger::{Change, Ledger},
    trial::{Blame, Fault, Limits, Method, Outcome, Plan, Signal, Stage, Trial},
};
use crate::{Fence, Incarnation, Release, Revision, Timestamp};

const FENCE: Fence = Fence { incarnation: Incarnation(2), revision: Revision(40) };

fn release(id: &str) -> Release {
    Release {
        id: id.parse().unwrap(),
        source: id.into(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    }
}

#[track_caller]
fn assert_golden<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, golden: &str) {
    assert_eq!(serde_json::to_string(value).unwrap(), golden.trim_end());
    assert_eq!(&serde_json::from_str::<T>(golden).unwrap(), value);
}

#[test]
fn trial_keeps_its_format() {
    let [activate, confirm, boot, drain, soak] = [1, 2, 3, 4, 5].map(Duration::from_secs);
    let limits = Limits { activate, confirm, boot, drain, soak };
    let plan = Plan {
        method: Method::TrialBoot,
        new: "new".into(),
        old: Some("old".into()),
        drains: true,
        limits,
        ignored_units: Vec::new(),
        has_run_before: false,
        allows_unguarded_boot: false,
    };
    let trial = Trial {
        stage: Stage::Ended(Outcome::Back),
        fault: Some((Stage::Rebooting, Fault::new(Blame::Release, "it did not boot"))),
        damage: Some("/boot is full".into()),
        ..Trial::new(FENCE, plan, "5f1c".into(), Timestamp(1000))
    };
    assert_golden(&trial, include_str!("golden/trial.json"));
}

#[test]
fn signal_keeps_its_format() {
    let signal = Signal { fence: FENCE, step: 4, fault: Some(Fault::new(Blame::Asked, "aborted")) };
    assert_golden(&signal, include_str!("golden/signal.json"));
}

#[test]
fn ledger_keeps_its_format() {
    let ledger = Ledger {
        current: Some(release("b")),
        system: Some("system-b".into()),
        history: vec![(None, "image".into()), (Some(release("a").id), "system-a".into())],
        damaged: true,
        fallback_level: Some(3),
        change: Some(Change {
            fence: FENCE,
            to: Some(release("c")),
            required: ["web".parse().unwrap()].into(),
            level: 3,
            witness: Some(Err("no route".into())),
            was_stuck: true,
            soak: Duration::from_secs(30),
        }),
        ended: Some((Fence { revision: Revision(30), ..FENCE }, End::Changed)),
    };
    assert_golden(&ledger, include_str!("golden/ledger.json"));
}

#[test]
fn unknown_index_undoes_only_newer_releases() {
    let mut ledger = Ledger::default();
    ledger.record_change(Some(release("b")), Some("image".into()), Some("system-b".into()));
    ledger.record_change(Some(release("c")), Some("system-b".into()), Some("system-c".into()));
    for (target, undone, system) in [
        ("b", "", Some("system-b")),
        ("index", "b c", Some("image")),
        ("index", "c", Some("system-b")),
        ("index", "d", None),
    ] {
        let undone = undone.split_whitespace().map(|name| release(name).id).collect();
        assert_eq!(
            ledger.system_under(Some(&release(target)), &undone).map(String::as_str),
            system
        );
    }
}
