//! The table `[alarms]`, which limits the sources that a policy's alarms may use.

use std::{collections::BTreeMap, time::Duration};

use model::{
    Policy,
    policy::{Alarm, AlarmSource},
};
use ports::{
    alarm::AlarmArn,
    channel::{Address, is_below},
};
use toml::Value;

use crate::{
    DEFAULTS, HeaderFile, Program, access,
    section::Section,
    values::{boolean, duration, host_command, label, program_timeout, texts},
};

/// The path of Prometheus's instant queries. Hosted services often show their URL with it.
const QUERY_PATH: &str = "/api/v1/query";
/// VictoriaMetrics' default delay, and also two scrapes at the usual interval of 15 s.
const USUAL_METRICS_DELAY: Duration = Duration::from_secs(30);

/// Settings for polling alarms while this host is the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarms {
    /// Allowed URL prefixes.
    pub allow: Vec<String>,
    /// Whether CloudWatch alarms are allowed.
    pub cloudwatch: bool,
    /// Allowed programs, by name.
    pub programs: BTreeMap<String, Program>,
    /// Credentials for the URLs.
    pub headers: Vec<HeaderFile>,
    /// The polling interval of each alarm.
    pub poll: Duration,
    /// The timeout of an HTTP request.
    pub timeout: Duration,
}

/// An alarm source that is valid and allowed by the host's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedSource<'a> {
    Prometheus {
        /// The URL for instant queries.
        endpoint: String,
        /// The query, with its placeholders.
        query: &'a str,
    },
    CloudWatch(AlarmArn),
    /// A URL whose HTTP status gives the alarm's state.
    Url(&'a str),
    /// A program, with its name.
    Program(&'a str, &'a Program),
}

impl Alarms {
    /// Checks that a source is allowed. Also checks its syntax, because a policy set through the
    /// API bypasses the parser.
    ///
    /// # Errors
    /// Returns a message with the cause and the fix if the source is invalid or not allowed.
    pub fn allowed<'a>(&'a self, source: &'a AlarmSource) -> Result<AllowedSource<'a>, String> {
        let refusal = |cause: &str, fix: &str| {
            format!("{cause}; {fix} in every host's configuration, and reload the agents")
        };
        let check_allowed = |url: &str, display_url: &str| {
            let is_listed = self.allow.iter().any(|prefix| is_below(url, prefix));
            is_listed
                .then_some(())
                .ok_or_else(|| refusal(&format!("{display_url} is not in alarms.allow"), "add it"))
        };
        match source {
            AlarmSource::Prometheus { url, query } => {
                check_base_url(url).map_err(|problem| format!("prometheus {problem}"))?;
                let base = url.trim_end_matches('/');
                let endpoint =
                    format!("{}{QUERY_PATH}", base.strip_suffix(QUERY_PATH).unwrap_or(base));
                check_allowed(&endpoint, url)?;
                Ok(AllowedSource::Prometheus { endpoint, query })
            }
            AlarmSource::Url { url } => {
                check_url(url).map_err(|problem| format!("url {problem}"))?;
                check_allowed(url, url.split('?').next().unwrap_or(url))?;
                Ok(AllowedSource::Url(url))
            }
            AlarmSource::CloudWatch { arn } if self.cloudwatch => arn
                .parse()
                .map(AllowedSource::CloudWatch)
                .map_err(|problem| format!("cloudwatch {problem}")),
            AlarmSource::CloudWatch { .. } => {
                Err(refusal("CloudWatch is not enabled", "set alarms.cloudwatch = true"))
            }
            AlarmSource::Program { name } => match self.programs.get(name) {
                Some(program) => Ok(AllowedSource::Program(name, program)),
                None => Err(refusal(
                    &format!("there is no program {name:?}"),
                    "declare it under alarms.program",
                )),
            },
        }
    }
}

/// Warns of alarms that would let a wave pass before its errors can show in the metrics.
pub fn lasting_warnings(policy: &Policy) -> impl Iterator<Item = String> {
    let is_too_short = |alarm: &&Alarm| {
        matches!(alarm.source, AlarmSource::Prometheus { .. } | AlarmSource::CloudWatch { .. })
            && alarm.lasting <= USUAL_METRICS_DELAY
    };
    policy.alarms.iter().filter(is_too_short).map(|Alarm { name, lasting, .. }| {
        format!(
            "alarm {name} has lasting = \"{lasting:?}\", but metrics are often {USUAL_METRICS_DELAY:?} late, so a bad \
             release may pass; set lasting above your metrics' delay"
        )
    })
}

/// Validates an alarm's URL. The error does not quote the URL, which may contain a credential.
pub(crate) fn check_url(url: &str) -> Result<(), &'static str> {
    // `Address` requires a path.
    if !matches!(format!("{url}/").parse(), Ok(Address::Http(_) | Address::Https(_))) {
        return Err("must be an http:// or https:// URL without a user, spaces or `#`");
    }
    if model::output::redact(url) != url {
        return Err(
            "must not contain a credential, which every viewer could read; use alarms.headers on the hosts",
        );
    }
    Ok(())
}

pub(crate) fn check_base_url(url: &str) -> Result<(), &'static str> {
    if url.contains(['?', '*']) || url.contains("..") {
        return Err("must be a URL without `?`, `*` or `..`, such as \"http://prometheus:9090\"");
    }
    check_url(url)
}

/// Parses the `alarms` table. `refuses_plaintext` is true if `transport.insecure` is off.
pub(crate) fn read(mut section: Section<'_>, refuses_plaintext: bool) -> Option<Alarms> {
    let allow = section.read("allow", prefixes).or(Vec::new());
    let cloudwatch = section.read("cloudwatch", boolean).or(DEFAULTS.alarm_cloudwatch);
    let polls = Duration::from_millis(100)..=Duration::from_secs(300);
    let poll = section.read("poll", duration(polls)).or(DEFAULTS.alarm_poll);
    let timeout = section.read("timeout", program_timeout).or(DEFAULTS.alarm_timeout);
    let headers = access::header_files(&mut section, refuses_plaintext);
    let programs: Vec<_> =
        section.named_sections("program").into_iter().map(|it| program(it, timeout)).collect();
    section.finish(|_| None);
    Some(Alarms {
        allow: allow?,
        cloudwatch: cloudwatch?,
        programs: programs.into_iter().collect::<Option<_>>()?,
        headers: headers?,
        poll: poll?,
        timeout: timeout?,
    })
}

fn prefixes(value: &Value) -> Result<Vec<String>, String> {
    let prefixes = texts(value)?;
    for (number, prefix) in (1..).zip(&prefixes) {
        check_base_url(prefix).map_err(|problem| format!("entry {number} {problem}"))?;
    }
    Ok(prefixes)
}

fn program(
    (name, mut section): (String, Section<'_>),
    default_timeout: Option<Duration>,
) -> Option<(String, Program)> {
    if let Err(problem) = label(&Value::String(name.clone())) {
        section.sink().at(section.location(), format!("the program's name {problem}"));
    }
    let command = section.read("command", host_command).required(section.sink());
    let timeout = section.read("timeout", program_timeout).optional();
    section.finish(|_| None);
    Some((name, Program { command: command?, timeout: timeout?.or(default_timeout)? }))
}
