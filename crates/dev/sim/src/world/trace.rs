//! Formats commands and replies for the trace.

use model::fleet::{Act, Reply};

pub(super) fn describe_act(act: &Act) -> String {
    match act {
        Act::Report { host, service, report } => format!("{host} {service} reports {report:?}"),
        Act::Plan { service, steps, .. } => format!("plan for {service}: {steps:?}"),
        Act::Ask { service, request, .. } => format!("request for {service}: {request:?}"),
        Act::Enrol(enrolment) => format!("{} enrols", enrolment.host),
        other => format!("{other:?}"),
    }
}

pub(super) fn describe_reply(reply: &Reply) -> String {
    match reply {
        Reply::Refused(refusal) => format!("refused: {refusal}"),
        Reply::Planned(results) => {
            let refused: Vec<String> =
                results.iter().filter_map(|result| result.as_ref().err()).map(ToString::to_string).collect();
            if refused.is_empty() { "done".into() } else { format!("refused: {}", refused.join("; ")) }
        }
        other => format!("{other:?}"),
    }
}
