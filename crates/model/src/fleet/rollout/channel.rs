//! What channels say: the pointer that CI leaves somewhere, and that the leader reads.
//!
//! Promise: what a channel says is answered once, whoever leads and however often it is read, so that it is never in the way of what somebody
//! asked for since. Absent on purpose: reading it.

use serde::{Deserialize, Serialize};

use crate::{
    Release, ReleaseId, Revision,
    fleet::{
        EventKind, LEVEL_3, Operator, Provenance, PushOptions, Refusal, Reply, Rollout, RolloutKind,
        context::ServiceContext, rollout::push::Push,
    },
};

/// Channels of a service that are remembered: where hosts are told of another one, not all of them are told at once.
pub const CHANNELS_KEPT: usize = 4;

/// What a channel said last, and what became of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// Stands for all that it said: two that say the same have the same.
    pub mark: String,
    /// The log entry by which it became known.
    pub at: Revision,
    /// The release that it names, if that could be found out.
    pub release: Option<ReleaseId>,
    /// Why it was not pushed.
    pub refused: Option<String>,
    /// It may still turn out to name a release, such as one that is published after it was named.
    pub open: bool,
    /// While it says nothing that can be pushed: the mark of the last pointer that was dealt with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered: Option<String>,
}

/// What a channel was found to say.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Found {
    /// A release.
    Release {
        /// Which.
        release: Release,
        /// Where it comes from, as the channel says.
        #[serde(default, skip_serializing_if = "Provenance::is_empty")]
        provenance: Provenance,
    },
    /// Nothing that could be pushed.
    Unfit {
        /// Why.
        reason: String,
    },
}

/// What was read from a channel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChannelWord {
    /// Its address.
    pub channel: String,
    /// The mark that was remembered when it was read; another one now, and it was read too long ago.
    pub before: Option<String>,
    /// Stands for all that it says.
    pub mark: String,
    /// What it says.
    pub found: Found,
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn follow(&mut self, word: &ChannelWord, by: &Operator) -> Result<Reply, Refusal> {
        let known = self.service.channels.get(&word.channel);
        let same = known.filter(|heard| heard.mark == word.mark);
        if let Some(heard) = same {
            let overtaken = self.asked_since(heard.at);
            if !heard.open || matches!(word.found, Found::Unfit { .. }) {
                return Ok(Reply::Done);
            }
            if overtaken {
                // The newest word counts, and this one is older than what was asked for since.
                let reason = "something else was asked for before it could be pushed".to_owned();
                self.refuse(word, reason, false);
                return Ok(Reply::Done);
            }
        } else if known.map(|heard| &heard.mark) != word.before.as_ref() {
            let text = |mark: Option<&String>| mark.cloned().unwrap_or_else(|| "nothing".to_owned());
            return Err(Refusal::Outdated {
                assumed: format!("{} said {}", word.channel, text(word.before.as_ref())),
                actual: text(known.map(|heard| &heard.mark)),
            });
        }
        let refused_before = same.and_then(|heard| heard.refused.clone());
        let is_unchanged = known.is_some_and(|heard| heard.answered.as_ref() == Some(&word.mark));
        match &word.found {
            // The same pointer as before an error page, say. To push it again would undo a roll back.
            _ if is_unchanged => {
                self.hear(word, None, false);
                self.touch();
                Ok(Reply::Done)
            }
            Found::Release { release, provenance } => match self.push(&Push {
                release,
                policy: None,
                provenance,
                options: &PushOptions::default(),
                by,
            }) {
                Ok(reply) => {
                    self.hear(word, None, false);
                    Ok(reply)
                }
                // The old code may be about to go, so the pointer is tried again.
                Err(refusal @ Refusal::NotTolerated { .. }) => {
                    if refused_before != Some(refusal.to_string()) {
                        self.refuse(word, refusal.to_string(), true);
                    }
                    Ok(Reply::Done)
                }
                Err(
                    refusal @ (Refusal::Quarantined { .. } | Refusal::BelowFloor { .. } | Refusal::NotNow(_)),
                ) => {
                    self.refuse(word, refusal.to_string(), false);
                    Ok(Reply::Done)
                }
                Err(refusal) => Err(refusal),
            },
            Found::Unfit { reason } => {
                self.refuse(word, reason.clone(), true);
                Ok(Reply::Done)
            }
        }
    }

    /// Whether anybody has asked for a rollout since; a roll back of what failed was asked for by nobody.
    fn asked_since(&self, at: Revision) -> bool {
        let asked =
            |rollout: &Rollout| !matches!(rollout.kind, RolloutKind::RollbackOf { aborted: false, .. });
        self.service.rollouts.iter().any(|(id, rollout)| at.0 < id.0 && asked(rollout))
    }

    fn refuse(&mut self, word: &ChannelWord, reason: String, open: bool) {
        let channel = word.channel.clone();
        self.note(None, None, EventKind::ChannelRefused { channel, reason: reason.clone() });
        self.hear(word, Some(reason), open);
    }

    /// Remembers what a channel said, and forgets the one that was heard of the longest ago.
    fn hear(&mut self, word: &ChannelWord, refused: Option<String>, open: bool) {
        let release = match &word.found {
            Found::Release { release, .. } => Some(release.id.clone()),
            Found::Unfit { .. } => None,
        };
        let channels = &mut self.service.channels;
        let before = channels.get(&word.channel).filter(|_| open && LEVEL_3 <= self.level);
        let answered =
            before.and_then(|it| if it.open { it.answered.clone() } else { Some(it.mark.clone()) });
        let heard =
            Heard { mark: word.mark.clone(), at: self.writer.revision, release, refused, open, answered };
        channels.insert(word.channel.clone(), heard);
        while CHANNELS_KEPT < channels.len() {
            let oldest =
                channels.iter().min_by_key(|(_, heard)| heard.at).map(|(channel, _)| channel.clone());
            oldest.and_then(|oldest| channels.remove(&oldest));
        }
    }
}
