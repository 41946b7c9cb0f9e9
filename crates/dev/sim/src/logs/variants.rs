//! Lists the kinds of commands, steps and reports by their serialized names.

use std::{any::type_name, collections::BTreeSet};

use model::{
    fleet::{Act, KeyChange, OutboxChange, Reply, Report, Request, Step},
    system::SystemReport,
};
use serde::{Serialize, de::DeserializeOwned};

/// An enum and one of its variants.
pub(super) type Variant = (&'static str, String);

pub(super) fn all() -> BTreeSet<Variant> {
    let enums = [
        list::<Act>(),
        list::<Request>(),
        list::<Step>(),
        list::<Report>(),
        list::<SystemReport>(),
        list::<KeyChange>(),
        list::<OutboxChange>(),
    ];
    enums.into_iter().flatten().collect()
}

/// Serde names all variants when it meets an unknown one, so this list cannot fall behind the enum.
fn list<T: DeserializeOwned>() -> Vec<Variant> {
    let error =
        serde_json::from_str::<T>("\"?\"").err().expect("an unknown variant should be rejected").to_string();
    let (_, names) = error.split_once("expected").expect("serde's error should list the variants");
    names.split('`').skip(1).step_by(2).map(|name| (type_name::<T>(), name.to_owned())).collect()
}

pub(super) fn of<T: Serialize>(value: &T) -> Variant {
    (type_name::<T>(), super::json(value).split('"').nth(1).unwrap_or_default().to_owned())
}

/// The variants of an act and of its content, except for the steps of a plan.
pub(super) fn sent(act: &Act) -> Vec<Variant> {
    let inner = match act {
        Act::Ask { request, .. } => vec![of(request)],
        Act::Report { report: report @ Report::System(system), .. } => vec![of(report), of(&**system)],
        Act::Report { report, .. } => vec![of(report)],
        Act::Key(change) => vec![of(change)],
        Act::Outbox(change) => vec![of(change)],
        _ => Vec::new(),
    };
    [vec![of(act)], inner].concat()
}

pub(super) fn accepted(act: &Act, reply: &Reply) -> Vec<Variant> {
    match (act, reply) {
        (_, Reply::Refused(_)) => Vec::new(),
        (Act::Plan { steps, .. }, Reply::Planned(results)) => {
            let steps = steps.iter().zip(results).filter(|(_, result)| result.is_ok());
            steps.map(|(step, _)| of(step)).chain([of(act)]).collect()
        }
        _ => sent(act),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_unit_and_struct_variants() {
        assert!(all().contains(&of(&Request::Pause)));
        assert!(all().contains(&of(&Act::RaiseLevel { level: 3 })));
    }
}
