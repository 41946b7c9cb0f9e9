//! Counts each phase, hold, command, refusal and fault. The simulator proves nothing about cases
//! that never occur.
//!
//! Every case that was never hit is reported, unless `unmet` exempts it.

mod exceptions;
mod names;
mod unmet;

use std::collections::BTreeMap;

use model::{
    RolloutId,
    fleet::{Fleet, Mutation, Refusal, Reply, RolloutPhase},
};

pub(crate) use self::{
    exceptions::{EXCEPTIONS, Exception},
    names::{ALL, ELECTED, Group, effect_label, hold_label, phase_label},
};
use self::{
    names::{
        command_label, halt_label, outcome_label, refusal_label, report_label, request_label,
        rollout_label, step_label,
    },
    unmet::UNMET,
};
use crate::mix::Mix;

/// With at least this many seeds, a coverage gap is a failure.
pub(crate) const MIN_SEEDS: u64 = 2000;

/// Defines a function that labels each variant, and a list of all labels. The compiler checks that
/// none is missing.
macro_rules! labels {
    ($(#[$doc:meta])* $vis:vis fn $label:ident($type:ty), $all:ident: $($pattern:pat $(if $guard:expr)? => $name:literal,)+) => {
        $(#[$doc])*
        $vis fn $label(of: &$type) -> &'static str {
            match of {
                $($pattern $(if $guard)? => $name,)+
            }
        }

        /// All labels.
        $vis const $all: &[&str] = &[$($name),+];
    };
}
pub(crate) use labels;

/// The cases that a mode can hit, by group.
pub(crate) type Names = &'static [Cases];
pub(crate) type Cases = (Group, &'static [&'static str]);

/// Counters by group and name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Coverage {
    counts: BTreeMap<(Group, &'static str), u64>,
}

impl Coverage {
    pub(crate) fn hit(&mut self, group: Group, name: &'static str) {
        *self.counts.entry((group, name)).or_default() += 1;
    }

    /// Counts a log entry and its effects.
    pub(crate) fn record_entry(
        &mut self,
        before: &Fleet,
        after: &Fleet,
        mutation: &Mutation,
        reply: &Reply,
    ) {
        self.hit(Group::Command, command_label(mutation));
        match mutation {
            Mutation::Report { report, .. } => self.hit(Group::Report, report_label(report)),
            Mutation::Request { request, .. } => self.hit(Group::Request, request_label(request)),
            _ => {}
        }
        if let Reply::Refused(refusal) = reply {
            self.record_refusal(refusal);
        }
        if let (Mutation::Plan { steps, .. }, Reply::Planned(results)) = (mutation, reply) {
            for (step, result) in steps.iter().zip(results) {
                match result {
                    Ok(()) => self.hit(Group::Step, step_label(step)),
                    Err(refusal) => self.record_refusal(refusal),
                }
            }
        }
        let new_events =
            after.events.iter().rev().take_while(|event| before.revision < event.revision);
        let mut rollout_ids: Vec<_> = new_events.filter_map(|event| event.rollout).collect();
        rollout_ids.sort();
        rollout_ids.dedup();
        for id in rollout_ids {
            if let (previous, Some(phase)) = (phase(before, id), phase(after, id))
                && previous != Some(phase)
            {
                self.record_phase(phase);
            }
        }
    }

    fn record_refusal(&mut self, refusal: &Refusal) {
        self.hit(Group::Refusal, refusal_label(refusal));
    }

    fn record_phase(&mut self, new_phase: &RolloutPhase) {
        self.hit(Group::Rollout, rollout_label(new_phase));
        match new_phase {
            RolloutPhase::Halted { why, .. } => self.hit(Group::Halt, halt_label(why)),
            RolloutPhase::Ended { outcome } => self.hit(Group::Outcome, outcome_label(outcome)),
            _ => {}
        }
    }

    /// Adds the counts of another run.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (key, count) in &other.counts {
            *self.counts.entry(*key).or_default() += count;
        }
    }

    /// One line with the count of each case, by group.
    pub(crate) fn lines(&self, all: &[Cases]) -> Vec<String> {
        let line = |(group, name): (Group, &str), count: u64| {
            format!("{:<12} {name:<34} {count}", group.label())
        };
        let known = all.iter().flat_map(|(group, names)| names.iter().map(|name| (*group, *name)));
        known.map(|key| line(key, self.count(key))).collect()
    }

    fn count(&self, (group, name): (Group, &str)) -> u64 {
        self.counts.iter().find(|(key, _)| **key == (group, name)).map_or(0, |(_, count)| *count)
    }

    /// Reports the cases that were never hit, and those that were hit but are not listed.
    pub(crate) fn gaps(&self, all: &[Cases]) -> Vec<String> {
        let known: Vec<(Group, &str)> = all
            .iter()
            .flat_map(|(group, names)| names.iter().map(|name| (*group, *name)))
            .collect();
        let is_exempt = |key: (Group, &str)| {
            matches!(key.0, Group::Rare | Group::Exception)
                || UNMET.iter().any(|(group, name, _)| (*group, *name) == key)
        };
        let unmet = known.iter().filter(|key| self.count(**key) == 0 && !is_exempt(**key));
        let listed = Mix::all_cases();
        let unlisted = self.counts.keys().filter(|(group, name)| {
            !listed.iter().any(|(other, names)| other == group && names.contains(name))
        });
        unmet
            .map(|(group, name)| format!("never hit: {} {name:?}", group.label()))
            .chain(
                unlisted
                    .map(|(group, name)| format!("hit but not listed: {} {name:?}", group.label())),
            )
            .collect()
    }
}

fn phase(fleet: &Fleet, id: RolloutId) -> Option<&RolloutPhase> {
    fleet
        .services
        .values()
        .find_map(|service| service.rollouts().get(&id))
        .map(|rollout| &rollout.phase)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_report_missed_and_unlisted_cases() {
        let mut coverage = Coverage::default();
        for (group, names) in ALL {
            names.iter().for_each(|name| coverage.hit(*group, name));
        }
        for (group, name, reason) in UNMET {
            assert!(
                coverage.counts.remove(&(*group, name)).is_some(),
                "exemption for an unknown case: {name}"
            );
            assert!(!reason.is_empty());
        }
        assert_eq!(coverage.gaps(ALL), Vec::<String>::new());
        coverage.counts.remove(&(Group::Phase, "stuck"));
        coverage.hit(Group::Hold, "no such hold");
        assert_eq!(
            coverage.gaps(ALL),
            [r#"never hit: phase "stuck""#, r#"hit but not listed: hold "no such hold""#]
        );
    }
}
