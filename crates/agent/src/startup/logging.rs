//! Configures the agent's log.

use config::{LogFormat, Settings};

use crate::log_record::Record;

/// Pairs of a log target in `agent.log` and a crate that the target also selects. `agent` includes
/// `host`, which users see as part of the agent. `directory` and `program` are old crate names that
/// existing configurations may use.
const TARGET_ALIASES: [(&str, &str); 3] =
    [("agent", "host"), ("directory", "dirstore"), ("program", "subprocess")];

/// Sets up logging to standard error, according to `agent.log` and `agent.log_format`.
pub(super) fn init(settings: &Settings) {
    let filter = tracing_subscriber::EnvFilter::new(filter(&settings.agent.log));
    let format = settings.agent.log_format;
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || Record::new(format));
    match format {
        LogFormat::Text => builder.with_ansi(false).init(),
        LogFormat::Json => builder.json().init(),
    }
}

/// Expands [`TARGET_ALIASES`]. The added directives come first, so an explicit one for the same
/// target wins.
fn filter(configured: &str) -> String {
    let aliased = configured.split(',').filter_map(|directive| {
        let (target, rest) =
            directive.split_at(directive.find(['=', ':']).unwrap_or(directive.len()));
        let (_, name) = TARGET_ALIASES.iter().find(|(alias, _)| *alias == target)?;
        // The agent's modules have no counterparts in `host`.
        (!directive.starts_with("agent::")).then(|| format!("{name}{rest},"))
    });
    // openraft logs every message at info, and every lost one as a warning.
    let quiet = if configured.contains("openraft") { "" } else { ",openraft=error" };
    format!("{}{configured}{quiet}", aliased.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_accepts_former_crate_names() {
        for (configured, added) in [
            ("info,directory=debug", "dirstore=debug,"),
            ("info,program", "subprocess,"),
            ("directory::archive=trace", "dirstore::archive=trace,"),
            ("programs=debug,dirstore=debug", ""),
        ] {
            assert_eq!(filter(configured), format!("{added}{configured},openraft=error"));
        }
    }

    #[test]
    fn a_level_for_the_agent_covers_the_host_crate() {
        assert_eq!(filter("warn,agent=debug"), "host=debug,warn,agent=debug,openraft=error");
        assert_eq!(
            filter("info,agent::leader=debug,openraft=info"),
            "info,agent::leader=debug,openraft=info"
        );
    }
}
