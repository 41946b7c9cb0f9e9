//! Formats the trace of a counterexample.

use std::{collections::BTreeMap, fmt};

use model::{
    ClusterId,
    forming::{FormingState, Refusal, RequestBody, ResponseBody, Roster},
};

use super::{
    node::{Body, Input, Message, Node, hosts_of, name},
    search::{Action, Search},
};

/// One event of a trace.
#[derive(Debug, Clone)]
pub(super) struct Step(String);

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Names rosters A, B, and so on, in order of appearance.
#[derive(Default)]
struct Names {
    letters: BTreeMap<ClusterId, char>,
}

/// Replays a path and describes each step. Answers that do not change their sender are omitted.
pub(super) fn describe(search: &mut Search, path: &[Action]) -> Vec<Step> {
    let mut state = search.initial_state();
    let mut names = Names::default();
    let mut steps = Vec::new();
    let first = search.table.node(state.nodes[0]).machine.record();
    if let Some(roster) = first.bound_roster() {
        names.roster(roster);
    }
    for action in path {
        let host = usize::from(action.host);
        let before = search.table.node(state.nodes[host]).clone();
        let description = match action.input {
            Input::Deliver(message) => describe_message(search.table.message(message), &mut names),
            other => describe_input(&before, other, &mut names),
        };
        let Some(successor) = search.successor(&state, *action) else { break };
        state = successor;
        let after = search.table.node(state.nodes[host]);
        let mut text = format!("{} {description}", name(host));
        if let Some(state_change) = state_change(&before, after, &mut names) {
            text.push_str(&format!(", and {state_change}"));
        }
        if action.crash_point > 0 {
            text.push_str(", and crashes before it does more");
        }
        steps.push(Step(text));
    }
    steps
}

fn describe_input(node: &Node, input: Input, names: &mut Names) -> String {
    let text =
        |bits: u8| hosts_of(bits).map(|host| name(host).to_string()).collect::<Vec<_>>().join(" ");
    match input {
        Input::Deliver(_) => String::new(),
        Input::Timeout => "times out".into(),
        Input::Listed { listed, dead: 0 } => format!("discovers {}", text(listed)),
        Input::Listed { listed, dead } => {
            format!("discovers {} (terminated: {})", text(listed & !dead), text(dead))
        }
        Input::Started => match &node.starting {
            Some(roster) => format!("STARTS THE GROUP of {}", names.roster(roster)),
            None => "starts nothing".into(),
        },
        Input::StartFailed => "cannot start the group: its disk is full".into(),
        Input::Crash => "crashes, and starts again".into(),
        Input::DiskLost => "starts again with an empty disk".into(),
        Input::Terminated => "is terminated".into(),
        Input::Exclude(host) => format!("is bootstrapped by an operator without {}", name(host)),
    }
}

fn describe_message(message: &Message, names: &mut Names) -> String {
    let from = name(message.from);
    match &message.body {
        Body::Request(request) => match &request.question {
            RequestBody::Group => format!("is asked by {from} for a group"),
            RequestBody::Agree(roster) => {
                format!("is asked by {from} to agree to {}", names.roster(roster))
            }
            RequestBody::Withdraw { cluster, .. } => {
                format!("is asked by {from} to withdraw from {}", names.cluster(cluster))
            }
        },
        Body::Answer(answer) => match &answer.body {
            ResponseBody::NoGroup { agreed: None, .. } => {
                format!("learns that {from} has no group")
            }
            ResponseBody::NoGroup { agreed: Some(_), .. } => {
                format!("learns that {from} has no group but is bound")
            }
            ResponseBody::Group { cluster } => {
                format!("learns that {from} has the group {}", names.cluster(cluster))
            }
            ResponseBody::Agreed { cluster } => {
                format!("learns that {from} agrees to {}", names.cluster(cluster))
            }
            ResponseBody::Refused { cluster, why: why @ Refusal::LeavesOut(_) } => {
                format!("learns that {from} refuses {}: {why}", names.cluster(cluster))
            }
            ResponseBody::Refused { cluster, .. } => {
                format!("learns that {from} refuses {}", names.cluster(cluster))
            }
            ResponseBody::Withdrawn { cluster } => {
                format!("learns that {from} has withdrawn from {}", names.cluster(cluster))
            }
        },
        Body::Contact(cluster) => {
            format!("gets a message of the group {} from {from}", names.cluster(cluster))
        }
        Body::Joined(cluster) => format!("is taken into the group {}", names.cluster(cluster)),
    }
}

/// Describes a change of the host's forming state.
fn state_change(before: &Node, after: &Node, names: &mut Names) -> Option<String> {
    let old = &before.machine.record().state;
    let new = &after.machine.record().state;
    if old == new || after.is_terminated {
        return None;
    }
    Some(match new {
        FormingState::Free => "is free again".into(),
        FormingState::Agreed(roster) => format!("agrees to {}", names.roster(roster)),
        FormingState::Withdrawn(roster) => {
            format!("withdraws from {}", names.cluster(&roster.cluster))
        }
        FormingState::Initialising(roster) => {
            format!("will start the group of {}", names.cluster(&roster.cluster))
        }
        FormingState::Member { cluster } => format!("is a member of {}", names.cluster(cluster)),
    })
}

impl Names {
    fn cluster(&mut self, cluster: &ClusterId) -> String {
        let next = char::from(b'A' + u8::try_from(self.letters.len().min(25)).unwrap_or_default());
        self.letters.entry(cluster.clone()).or_insert(next).to_string()
    }

    fn roster(&mut self, roster: &Roster) -> String {
        let hosts: Vec<&str> =
            roster.members.iter().map(|entry| entry.identity.host.as_str()).collect();
        format!("{} ({})", self.cluster(&roster.cluster), hosts.join(" "))
    }
}
