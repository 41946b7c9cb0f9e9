//! Lists the kinds of commands, steps and reports by their serialized names.

use std::{any::type_name, collections::BTreeSet};

use model::{
    fleet::{KeyChange, Mutation, OutboxChange, Reply, Report, Request, Step},
    system::SystemReport,
};
use serde::{Serialize, de::DeserializeOwned};

/// An enum and one of its variants.
pub(super) type Variant = (&'static str, String);

pub(super) fn all() -> BTreeSet<Variant> {
    let enums = [
        list::<Mutation>(),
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
    let error = serde_json::from_str::<T>("\"?\"")
        .err()
        .expect("an unknown variant should be rejected")
        .to_string();
    let (_, names) = error.split_once("expected").expect("serde's error should list the variants");
    names.split('`').skip(1).step_by(2).map(|name| (type_name::<T>(), name.to_owned())).collect()
}

pub(super) fn variant_of<T: Serialize>(value: &T) -> Variant {
    (type_name::<T>(), super::json(value).split('"').nth(1).unwrap_or_default().to_owned())
}

/// The variants of a mutation and of its content, except for the steps of a plan.
pub(super) fn in_mutation(mutation: &Mutation) -> Vec<Variant> {
    let inner = match mutation {
        Mutation::Request { request, .. } => vec![variant_of(request)],
        Mutation::Report { report: report @ Report::System(system), .. } => {
            vec![variant_of(report), variant_of(&**system)]
        }
        Mutation::Report { report, .. } => vec![variant_of(report)],
        Mutation::Key(change) => vec![variant_of(change)],
        Mutation::Outbox(change) => vec![variant_of(change)],
        _ => Vec::new(),
    };
    [vec![variant_of(mutation)], inner].concat()
}

pub(super) fn accepted(mutation: &Mutation, reply: &Reply) -> Vec<Variant> {
    match (mutation, reply) {
        (_, Reply::Refused(_)) => Vec::new(),
        (Mutation::Plan { steps, .. }, Reply::Planned(results)) => {
            let steps = steps.iter().zip(results).filter(|(_, result)| result.is_ok());
            steps.map(|(step, _)| variant_of(step)).chain([variant_of(mutation)]).collect()
        }
        _ => in_mutation(mutation),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_unit_and_struct_variants() {
        assert!(all().contains(&variant_of(&Request::Pause)));
        assert!(all().contains(&variant_of(&Mutation::RaiseLevel { level: 3 })));
    }
}
