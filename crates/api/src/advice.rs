//! Suggested commands, and their one renderer.
//!
//! An agent cannot know how its reader selects the fleet, or whether that reader has SSH. So it
//! suggests single steps for one service, which every command line has.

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
        service: String,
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
        let select = |service: &String| {
            if !self.services.contains(service) {
                return format!(" {service}");
            }
            let flag = if self.selection.len() > 1 { " --service " } else { " " };
            self.selection.iter().flat_map(|name| [flag, name]).collect()
        };
        let arguments = match command {
            Command::Local(arguments) => return format!("deployinator {arguments}"),
            Command::RecoveryStep { recover, .. } if self.can_recover => {
                format!("recover {recover}")
            }
            Command::RecoveryStep { step: arguments, .. } | Command::Other(arguments) => {
                arguments.clone()
            }
            Command::Rollback { service, options } => {
                format!("rollback{} {options}", select(service))
            }
            Command::History { service } if self.selection.len() > 1 => {
                format!("history {service}")
            }
            Command::History { service } => format!("history{}", select(service)),
        };
        match &self.fleet {
            Some(fleet) => format!("deployinator {fleet} {arguments}"),
            None => format!("deployinator {arguments}"),
        }
    }
}

#[cfg(test)]
mod tests {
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
        for (hint, expected) in [
            (&*outdated, "the log of h2: `deployinator --fleet test recover --keep h2`"),
            (&*outdated, "distrust h2, use `--keep h1`"),
            (&*no_quorum, "test recover --lost h1 h2 --dry-run`"),
            ("let it rejoin: `deployinator hosts remove h2 --reason WHY`", "hosts remove h2"),
            ("permanently gone: `deployinator hosts remove h2 --reason WHY`", "recover --lost h2`"),
            ("`deployinator cluster choose --log --reason WHY`", "recover --keep-log`"),
            ("`deployinator rollback web --to r7`", "test rollback shop --to r7`"),
            ("`deployinator rollback blog --to r7`", "test rollback blog --to r7`"),
            ("`deployinator ca new web`", "`deployinator ca new web`"),
            ("│ its output: `deployinator thaw`", "`deployinator thaw`"),
        ] {
            let advice = sentences::advice(hint);
            assert!(reader.render(&advice).contains(expected), "{}", reader.render(&advice));
            assert_eq!(Audience::default().render(&advice), hint);
        }
    }
}
