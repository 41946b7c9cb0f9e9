//! Formats commands and replies for the trace.

use model::fleet::{Mutation, Reply};

pub(super) fn describe_mutation(mutation: &Mutation) -> String {
    match mutation {
        Mutation::Report { host, service, report } => {
            format!("{host} {service} reports {report:?}")
        }
        Mutation::Plan { service, steps, .. } => format!("plan for {service}: {steps:?}"),
        Mutation::Request { service, request, .. } => format!("request for {service}: {request:?}"),
        Mutation::Enrol(enrolment) => format!("{} enrols", enrolment.host),
        other => format!("{other:?}"),
    }
}

pub(super) fn describe_reply(reply: &Reply) -> String {
    match reply {
        Reply::Refused(refusal) => format!("refused: {refusal}"),
        Reply::Planned(results) => {
            let refused: Vec<String> = results
                .iter()
                .filter_map(|result| result.as_ref().err())
                .map(ToString::to_string)
                .collect();
            if refused.is_empty() {
                "done".into()
            } else {
                format!("refused: {}", refused.join("; "))
            }
        }
        other => format!("{other:?}"),
    }
}
