//! Parsers for single values. Each error describes the expected value.

use std::{net::SocketAddr, ops::RangeInclusive, path::Path, str::FromStr, time::Duration};

use model::ids::InvalidId;
use toml::Value;

/// The value's type, for error messages.
pub(crate) fn kind(value: &Value) -> &'static str {
    match value {
        Value::String(_) => "a string",
        Value::Integer(_) => "a whole number",
        Value::Float(_) => "a decimal number",
        Value::Boolean(_) => "a boolean",
        Value::Datetime(_) => "a date",
        Value::Array(_) => "a list",
        Value::Table(_) => "a table",
    }
}

/// Parses a non-blank string, without trimming it.
pub(crate) fn text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) if text.trim().is_empty() => Err("must not be empty".into()),
        Value::String(text) => Ok(text.clone()),
        other => Err(format!("must be a quoted string, not {}", kind(other))),
    }
}

/// Parses a list of non-blank strings.
pub(crate) fn texts(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Array(items) => items.iter().map(text).collect(),
        other => {
            Err(format!("must be a list of strings, such as [\"a\", \"b\"], not {}", kind(other)))
        }
    }
}

pub(crate) fn boolean(value: &Value) -> Result<bool, String> {
    match value {
        Value::Boolean(on) => Ok(*on),
        other => Err(format!("must be true or false, not {}", kind(other))),
    }
}

/// Parses an integer within `range`.
pub(crate) fn number<T>(range: RangeInclusive<T>) -> impl FnOnce(&Value) -> Result<T, String>
where
    T: TryFrom<i64> + PartialOrd + std::fmt::Display,
{
    move |value| match value {
        Value::Integer(number) => T::try_from(*number)
            .ok()
            .filter(|number| range.contains(number))
            .ok_or_else(|| format!("must be {} to {}", range.start(), range.end())),
        other => Err(format!(
            "must be a whole number, {} to {}, not {}",
            range.start(),
            range.end(),
            kind(other)
        )),
    }
}

/// Parses a duration such as "1m 30s" within `range`.
pub(crate) fn duration(
    range: RangeInclusive<Duration>,
) -> impl FnOnce(&Value) -> Result<Duration, String> {
    move |value| {
        let Value::String(text) = value else {
            return Err(format!(
                "must be a string with a unit, such as \"5s\", not {}",
                kind(value)
            ));
        };
        let duration = humantime::parse_duration(text).map_err(|_| {
            format!(
                "{text:?} is not a duration; use a value such as \"500ms\", \"5s\" or \"1m 30s\""
            )
        })?;
        if range.contains(&duration) {
            return Ok(duration);
        }
        Err(format!(
            "must be {} to {}",
            format_duration(*range.start()),
            format_duration(*range.end())
        ))
    }
}

/// Formats a duration in the syntax that [`duration`] accepts.
pub(crate) fn format_duration(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// Parses a typed identifier.
pub(crate) fn name<T: FromStr<Err = InvalidId>>(value: &Value) -> Result<T, String> {
    match value {
        Value::String(text) => {
            text.parse().map_err(|invalid: InvalidId| invalid.problem.to_owned())
        }
        other => Err(format!("must be a quoted string, not {}", kind(other))),
    }
}

/// Parses an untyped name, with the same rules as a service name.
pub(crate) fn label(value: &Value) -> Result<String, String> {
    name::<model::ServiceName>(value).map(String::from)
}

/// Parses an IP address and port. Rejects port 0, because peers could not discover an ephemeral
/// port.
pub(crate) fn address(value: &Value) -> Result<SocketAddr, String> {
    let address: SocketAddr = text(value)?
        .trim()
        .parse()
        .map_err(|_| "must be an IP address and a port, such as \"127.0.0.1:7400\"".to_owned())?;
    if address.port() == 0 { Err("must have a port other than 0".into()) } else { Ok(address) }
}

/// Parses one of the given keywords, ignoring case.
pub(crate) fn one_of<T: Copy, const N: usize>(
    choices: [(&'static str, T); N],
) -> impl FnOnce(&Value) -> Result<T, String> {
    move |value| {
        let found = value.as_str().and_then(|text| {
            choices.iter().find(|(keyword, _)| keyword.eq_ignore_ascii_case(text.trim()))
        });
        let list = || choices.map(|(keyword, _)| format!("{keyword:?}")).join(" or ");
        found.map(|(_, choice)| *choice).ok_or_else(|| format!("must be {}", list()))
    }
}

/// Replaces a leading `~` with the home directory of the user who runs the agent.
pub(crate) fn expand_home(path: &str) -> Result<String, String> {
    expand(path, std::env::home_dir().as_deref())
}

fn expand(path: &str, home: Option<&Path>) -> Result<String, String> {
    let Some(rest) = path.strip_prefix('~') else { return Ok(path.to_owned()) };
    if !rest.is_empty() && !rest.starts_with('/') {
        return Err(
            "`~` stands only for the agent's own home directory; write `~/…` or the full path"
                .into(),
        );
    }
    match home.filter(|home| home.is_absolute()).and_then(Path::to_str) {
        Some("/") if rest.is_empty() => Ok("/".into()),
        Some(home) => Ok(format!("{}{rest}", home.trim_end_matches('/'))),
        None => {
            Err("begins with `~`, but this user has no home directory; set HOME, or write the full path"
                .into())
        }
    }
}

/// Parses a program and its arguments.
pub(crate) fn command(value: &Value) -> Result<Vec<String>, String> {
    let expected =
        "must be a list of strings, the program first, such as [\"/usr/bin/check\", \"--deep\"]";
    let Value::Array(argv) = value else { return Err(format!("{expected}, not {}", kind(value))) };
    let argv: Option<Vec<String>> =
        argv.iter().map(|arg| arg.as_str().map(str::to_owned)).collect();
    let mut argv = argv.ok_or(expected)?;
    if argv.iter().any(|arg| arg.contains('\0')) {
        return Err("must not contain a NUL byte".into());
    }
    let program = argv.first_mut().filter(|program| !program.trim().is_empty()).ok_or(expected)?;
    *program = expand_home(program)?;
    Ok(argv)
}

/// Parses a command that the agent runs outside any release, where a relative path has no meaning.
/// Also expands `~/` in the arguments, as a shell would.
pub(crate) fn host_command(value: &Value) -> Result<Vec<String>, String> {
    let argv = command(value)?;
    if argv[0].contains('/') && !argv[0].starts_with('/') {
        return Err("the program must be an absolute path, or a name to look up in PATH".into());
    }
    argv.into_iter()
        .map(|arg| if arg.starts_with("~/") { expand_home(&arg) } else { Ok(arg) })
        .collect()
}

/// Parses the timeout of a [`host_command`].
pub(crate) fn program_timeout(value: &Value) -> Result<Duration, String> {
    duration(Duration::from_millis(100)..=Duration::from_secs(60))(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let home = Some(Path::new("/home/app/"));
        for (path, expanded) in
            [("~", "/home/app"), ("~/state", "/home/app/state"), ("/srv/~/a~", "/srv/~/a~")]
        {
            assert_eq!(expand(path, home).as_deref(), Ok(expanded));
        }
        assert_eq!(expand("~", Some(Path::new("/"))).as_deref(), Ok("/"));
        assert!(expand("~app/state", home).unwrap_err().contains("write `~/…` or the full path"));
        for home in [None, Some(Path::new("")), Some(Path::new("relative"))] {
            assert!(expand("~/state", home).unwrap_err().contains("set HOME"));
            assert_eq!(expand("/state", home).as_deref(), Ok("/state"));
        }
    }
}
