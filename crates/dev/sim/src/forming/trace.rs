//! Formats the trace of a counterexample.

use std::{collections::BTreeMap, fmt};

use model::{
    ClusterId,
    forming::{FormingState, Question, Refusal, Roster, Said},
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
    seen: BTreeMap<ClusterId, char>,
}

/// Replays a path and describes each step. Answers that do not change their sender are omitted.
pub(super) fn describe(search: &mut Search, path: &[Action]) -> Vec<Step> {
    let mut state = search.first();
    let mut names = Names::default();
    let mut steps = Vec::new();
    let first = search.table.node(state.nodes[0]).former.record();
    if let Some(roster) = first.bound() {
        names.roster(roster);
    }
    for action in path {
        let host = usize::from(action.host);
        let before = search.table.node(state.nodes[host]).clone();
        let what = match action.input {
            Input::Deliver(message) => describe_message(search.table.message(message), &mut names),
            other => describe_input(&before, other, &mut names),
        };
        let Some(successor) = search.successor(&state, *action) else { break };
        state = successor;
        let after = search.table.node(state.nodes[host]);
        let mut text = format!("{} {what}", name(host));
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
    let text = |bits: u8| hosts_of(bits).map(|host| name(host).to_string()).collect::<Vec<_>>().join(" ");
    match input {
        Input::Deliver(_) => String::new(),
        Input::Timeout => "times out".into(),
        Input::Listed { shown, dead: 0 } => format!("discovers {}", text(shown)),
        Input::Listed { shown, dead } => {
            format!("discovers {} (terminated: {})", text(shown & !dead), text(dead))
        }
        Input::Started => match &node.running {
            Some(roster) => format!("STARTS THE GROUP of {}", names.roster(roster)),
            None => "starts nothing".into(),
        },
        Input::StartFailed => "cannot start the group: its disk is full".into(),
        Input::Crash => "crashes, and starts again".into(),
        Input::DiskLost => "starts again with an empty disk".into(),
        Input::Terminated => "is terminated".into(),
        Input::SetAside(host) => format!("is bootstrapped by an operator without {}", name(host)),
    }
}

fn describe_message(message: &Message, names: &mut Names) -> String {
    let from = name(message.from);
    match &message.body {
        Body::Ask(ask) => match &ask.question {
            Question::Group => format!("is asked by {from} for a group"),
            Question::Agree(roster) => format!("is asked by {from} to agree to {}", names.roster(roster)),
            Question::Withdraw { cluster, .. } => {
                format!("is asked by {from} to withdraw from {}", names.cluster(cluster))
            }
        },
        Body::Answer(answer) => match &answer.said {
            Said::NoGroup { agreed: None, .. } => format!("learns that {from} has no group"),
            Said::NoGroup { agreed: Some(_), .. } => format!("learns that {from} has no group but is bound"),
            Said::Group { cluster } => format!("learns that {from} has the group {}", names.cluster(cluster)),
            Said::Agreed { cluster } => format!("learns that {from} agrees to {}", names.cluster(cluster)),
            Said::Refused { cluster, why: why @ Refusal::LeavesOut(_) } => {
                format!("learns that {from} refuses {}: {why}", names.cluster(cluster))
            }
            Said::Refused { cluster, .. } => format!("learns that {from} refuses {}", names.cluster(cluster)),
            Said::Withdrawn { cluster } => {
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
    let old = &before.former.record().standing;
    let new = &after.former.record().standing;
    if old == new || after.is_terminated {
        return None;
    }
    Some(match new {
        FormingState::Free => "is free again".into(),
        FormingState::Agreed(roster) => format!("agrees to {}", names.roster(roster)),
        FormingState::Withdrawn(roster) => format!("withdraws from {}", names.cluster(&roster.cluster)),
        FormingState::Initialising(roster) => {
            format!("will start the group of {}", names.cluster(&roster.cluster))
        }
        FormingState::Member { cluster } => format!("is a member of {}", names.cluster(cluster)),
    })
}

impl Names {
    fn cluster(&mut self, cluster: &ClusterId) -> String {
        let next = char::from(b'A' + u8::try_from(self.seen.len().min(25)).unwrap_or_default());
        self.seen.entry(cluster.clone()).or_insert(next).to_string()
    }

    fn roster(&mut self, roster: &Roster) -> String {
        let hosts: Vec<&str> = roster.seats.iter().map(|seat| seat.identity.host.as_str()).collect();
        format!("{} ({})", self.cluster(&roster.cluster), hosts.join(" "))
    }
}
