use api::v1::{self, Outcome, RolloutWord};
use model::fleet::Operator;

use super::*;

/// Builds a history of completed rollouts, oldest first. `a` is a push, `<a` a rollback, `!a` a rollback sent as a push,
/// and `?a` an ordinary push whose reason resembles that of a rollback.
pub(in crate::commands::rollback) fn history(words: &str) -> HistoryResponse {
    let (word, outcome) = (RolloutWord::Ended.into(), Outcome::Completed.into());
    let over = v1::RolloutPhase { word, outcome, ..Default::default() };
    let rollout = |(at, word): (usize, &str)| {
        let name = word.trim_start_matches(['<', '!', '?']);
        let reason = match word.chars().next() {
            Some('!') => format!("roll back to {name}: ugly"),
            Some('?') => "roll back the price change".into(),
            _ => String::new(),
        };
        let kind = if word.starts_with('<') { RolloutKind::Rollback } else { RolloutKind::Push };
        Rollout {
            id: at as u64 + 1,
            target: Some(Release {
                id: name.into(),
                source: format!("/{name}"),
                migrates: false,
                schema: None,
            }),
            kind: kind.into(),
            by: Some(Operator::new("ann", reason).into()),
            phase: Some(over.clone()),
            ..Rollout::default()
        }
    };
    let mut rollouts: Vec<Rollout> = words.split_whitespace().enumerate().map(rollout).collect();
    rollouts.reverse();
    HistoryResponse { rollouts, ..HistoryResponse::default() }
}

fn target_of(words: &str, to: Option<&str>) -> Result<(Option<String>, bool), String> {
    let chosen = choose_target(&"web".parse().unwrap(), None, &history(words), to);
    chosen.map(|chosen| (chosen.to.map(|to| to.id), chosen.is_default)).map_err(|failure| failure.text)
}

#[test]
fn a_roll_back_goes_to_what_was_there_before_and_never_to_what_was_rolled_away_from() {
    let to = |name: &str, is_default| Ok((Some(name.to_owned()), is_default));
    assert_eq!(target_of("r1 r2 r3", None), to("r2", true));
    assert_eq!(target_of("r1 r2 r3 <r2", None), to("r1", false));
    assert_eq!(target_of("r1 r2 r3 !r2", None), to("r1", false));
    assert_eq!(target_of("r1 r2 r3 <r2 r4", None), to("r2", true));
    assert_eq!(target_of("r1 r2 r3 <r2 r4 <r2", None), to("r1", false));
    assert_eq!(
        target_of("r1 r2 r1", None),
        to("r2", true),
        "an older release that was pushed is the newest word"
    );
}

#[test]
fn a_push_with_a_reason_like_that_of_a_roll_back_is_a_push() {
    assert_eq!(target_of("r1 r2 r3 ?r4", None), Ok((Some("r3".into()), true)));
}

#[test]
fn back_on_what_was_rolled_away_from_all_that_was_before_it_is_there_again() {
    assert_eq!(target_of("r1 r2 r3 <r2 <r3", None), Ok((Some("r2".into()), true)));
    assert_eq!(target_of("r1 r2 r3 <r2 !r3", None), Ok((Some("r2".into()), true)));
    assert_eq!(target_of("r1 r2 r3 <r2 <r3 <r2", None), Ok((Some("r1".into()), false)));
}

#[test]
fn where_nothing_else_is_left_a_release_has_to_be_named() {
    let refused = target_of("r1 r2 r3 <r2 !r1", None).unwrap_err();
    assert!(refused.contains("already rolled back: r2, r3"), "{refused}");
    assert!(target_of("r2 <r1", None).is_err(), "what is older is no longer known");
    assert_eq!(target_of("r1 r2 r3 <r2 !r1", Some("r3")), Ok((Some("r3".into()), false)));
    assert_eq!(target_of("r1 r2 r3 <r2 !r1", Some("r2")), Ok((Some("r2".into()), true)));
    assert!(target_of("r1 r2", Some("x")).unwrap_err().contains("no release matches"));
}

#[test]
fn the_fleet_itself_says_that_there_is_nothing() {
    assert_eq!(target_of("r1", None), Ok((None, true)));
    assert_eq!(target_of("", None), Ok((None, true)));
}
