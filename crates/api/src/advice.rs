//! Suggested commands, and their one renderer.
//!
//! An agent cannot know how its reader selects the fleet, or whether that reader has SSH. So it
//! suggests single steps, which every command line has. Rendering them twice changes nothing.

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advice(pub Vec<Part>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    Text(String),
    Command(Command),
    /// The option that reverses a choice between two logs.
    OtherLog {
        discarded: String,
        kept: String,
    },
}

/// The arguments of `deployinator`, without those that select the fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Needs no fleet, or names its own.
    Local(String),
    /// A single step, and the options with which `recover` includes it.
    RecoveryStep {
        step: String,
        recover: String,
    },
    Rollback {
        arguments: String,
        services: Vec<String>,
        options: String,
    },
    History {
        service: String,
    },
    Other(String),
}

/// The reader of advice.
#[derive(Debug, Clone, Default)]
pub struct Audience {
    /// The options that select the fleet.
    pub fleet: Option<String>,
    /// The fleet is from `setup`.
    pub can_recover: bool,
    /// The services of an application that must move together.
    pub services: Vec<String>,
    /// The arguments that select them. None do in the project's folder.
    pub selection: Vec<String>,
}

impl Audience {
    #[must_use]
    pub fn render(&self, advice: &Advice) -> String {
        let part = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            Part::Command(command) => self.command(command),
            Part::OtherLog { kept, .. } if self.can_recover => format!("--keep {kept}"),
            Part::OtherLog { discarded, .. } => format!("--lost {discarded}"),
        };
        advice.0.iter().map(part).collect()
    }

    fn command(&self, command: &Command) -> String {
        let flag = if self.selection.len() > 1 { " --service " } else { " " };
        let selection: String = self.selection.iter().flat_map(|name| [flag, name]).collect();
        let is_selected = |service: &String| self.services.contains(service);
        let arguments = match command {
            Command::Local(arguments) => return format!("deployinator {arguments}"),
            Command::RecoveryStep { recover, .. } if self.can_recover => {
                format!("recover {recover}")
            }
            // A released agent names only one service. Without options, the advice is to roll back
            // each service by itself.
            Command::Rollback { services, options, .. }
                if !options.is_empty()
                    && !services.is_empty()
                    && services.iter().all(is_selected) =>
            {
                format!("rollback{selection}{options}")
            }
            Command::History { service } if is_selected(service) && self.selection.len() < 2 => {
                format!("history{selection}")
            }
            Command::History { service } => format!("history {service}"),
            Command::RecoveryStep { step: arguments, .. }
            | Command::Rollback { arguments, .. }
            | Command::Other(arguments) => arguments.clone(),
        };
        match &self.fleet {
            Some(fleet) => format!("deployinator {fleet} {arguments}"),
            None => format!("deployinator {arguments}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use model::advice::{RemoveHost, Rollback};

    use super::*;
    use crate::sentences;

    #[test]
    fn commands_fit_their_reader() {
        let reader = Audience {
            fleet: Some("--fleet test".into()),
            can_recover: true,
            services: vec!["web".into(), "worker".into()],
            selection: vec!["shop".into()],
        };
        let outdated = crate::Stale::outdated_voter("h1", "h2").hint();
        let no_quorum = crate::refusal::no_quorum_hint(&["h1".into(), "h2".into()]);
        let both = format!("`{}`", Rollback::of(["web", "worker"]).leaving("r7"));
        for (hint, expected) in [
            (&*outdated, "the log of h2: `deployinator --fleet test recover --keep h2`"),
            (&*outdated, "distrust h2, use `--keep h1`"),
            (&*no_quorum, "test recover --lost h1 h2 --dry-run`"),
            ("let it rejoin: `deployinator hosts remove h2 --reason WHY`", "hosts remove h2"),
            (&*RemoveHost("h2").when_gone(), "recover --lost h2`"),
            ("permanently gone: `deployinator hosts remove h2 --reason WHY`", "recover --lost h2`"),
            ("`deployinator cluster choose --log --reason WHY`", "recover --keep-log`"),
            ("`deployinator rollback web --to r7`", "test rollback shop --to r7`"),
            (&*both, "test rollback shop --from r7`"),
            ("`deployinator rollback --quarantine --service web`", "rollback shop --quarantine`"),
            ("`deployinator rollback --service web`", "test rollback --service web`"),
            ("`deployinator rollback blog --to r7`", "test rollback blog --to r7`"),
            ("`deployinator ca new web`", "`deployinator ca new web`"),
            ("│ its output: `deployinator thaw`", "`deployinator thaw`"),
        ] {
            let advice = sentences::advice(hint);
            let rendered = reader.render(&advice);
            assert!(rendered.contains(expected), "{rendered}");
            assert_eq!(reader.render(&sentences::advice(&rendered)), rendered);
            assert_eq!(Audience::default().render(&advice), hint);
        }
    }
}
