//! Reads a release's `deployinator.toml` that defines services. The crate `manifest` reads its
//! `[schema]` and variables.

mod folders;
mod jobs;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::RangeInclusive, path::Path, time::Duration};

use model::{
    ServiceName,
    definition::{self as record, DataMode, Keys, ServiceDefinition},
};
use toml::{
    Table, Value,
    de::{DeTable, DeValue},
};

use crate::{
    Definition, Problem,
    fragment::{
        self,
        service::{INSTANCES, READINESS, programs},
    },
    problem::Sink,
    resolve::service as resolve,
    section::{Section, key_name},
    tree::{self, Node},
    values::{boolean, command, duration, kind, name, number, one_of},
};

const FILE: &str = "deployinator.toml";
const TASKS: [&str; 2] = ["migrate", "contract"];
/// Keys that only a host may set, because they grant rights or describe the host's infrastructure.
const HOST_KEYS: [&str; 22] = [
    "user",
    "group",
    "signatures",
    "sources",
    "readable_by",
    "run",
    "jobs",
    "before_migrate",
    "environment_files",
    "secrets",
    "balancer",
    "beside",
    "beside_fallback",
    "first_policy",
    "address",
    "channel",
    "metadata",
    "mounts",
    "working_directory",
    "after",
    "after_limit",
    "log_limit_bytes",
];
/// The lowest port that a release may choose. With socket activation, the agent opens the socket as
/// root.
pub const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
const MAX_SOAK: Duration = Duration::from_secs(3600);
const HANG_LIMITS: RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_secs(3600);
/// The size limit of a definition. It is small because the fleet stores a copy with every host's
/// current release.
const MAX_RECORD_BYTES: usize = 8 << 10;
/// Raises that limit for over 32 jobs. Smaller files must stay readable for older agents.
const RECORD_BYTES_PER_JOB: usize = 256;

/// The commands that change the database.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tasks {
    /// Replaces `bin/migrate`.
    pub migrate: Option<Vec<String>>,
    /// Replaces `bin/contract`.
    pub contract: Option<Vec<String>>,
}

impl Tasks {
    /// Parses the tasks that the fleet has recorded for a release.
    ///
    /// # Errors
    /// The fleet's record of the release is invalid.
    pub fn of(release: &model::Release) -> Result<Self, String> {
        release
            .definition
            .as_ref()
            .map_or_else(|| Ok(Self::default()), |it| read_keys(it.tasks.iter(), tasks))
    }
}

/// The services and tasks of a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    pub tasks: Tasks,
    /// In the order of `record.services`.
    pub services: Vec<Definition>,
    /// The tasks and services in the form that the fleet stores.
    pub record: record::Definition,
}

impl Application {
    /// Whether the file opts in to defining services, with `version = 1` and a `[service.NAME]`
    /// table. Version 0.3.0 ignored unknown keys, so any other file must keep the meaning that
    /// it had then.
    #[must_use]
    pub fn is_defined_in(document: &Table) -> bool {
        let services = document.get("service").and_then(Value::as_table);
        document.get("version") == Some(&Value::Integer(1))
            && services.is_some_and(|it| it.values().any(Value::is_table))
    }

    /// Reads `document`, which was parsed from `text`.
    ///
    /// # Errors
    /// All problems, in the order of their lines.
    pub fn read(document: &Table, text: &str) -> Result<Self, Vec<Problem>> {
        let sink = Sink::default();
        let lines = lines_of_keys(text);
        let mut root =
            Section::root(Node::new(&FILE.into(), Value::Table(document.clone())), &sink);
        root.read("version", |_| Ok(()));
        for key in ["schema", "environment"] {
            root.read(key, table);
        }
        let application_name = root.read("name", name).optional().flatten();
        let tasks = tasks(&mut root);
        if document.contains_key("contract") && !document.contains_key("schema") {
            root.report_key("contract", "needs a [schema] table, which says when it may run");
        }
        let mut services = Vec::new();
        let mut sections = root.named_sections("service");
        sections.sort_by_key(|(_, section)| lines.get(&section.location().key));
        let names: Vec<ServiceName> =
            sections.iter().filter_map(|(name, _)| name.parse().ok()).collect();
        for (name, mut section) in sections {
            let location = section.location().clone();
            section.read("environment", table);
            let definition = service(&mut section);
            section.finish(misplaced_key);
            let keys = document["service"][&name].as_table().map(service_keys).unwrap_or_default();
            match (name.parse::<ServiceName>(), definition) {
                (Ok(name), Some(definition)) if !name.is_system() => {
                    if let Some(problem) = folders::disagreement(&definition, &services) {
                        sink.at(&location, problem);
                    }
                    let line = lines.get(&location.key).map_or(0, |line| *line as u32);
                    services.push((
                        ServiceDefinition { name, line, keys, soak: definition.soak },
                        definition,
                    ));
                }
                (Ok(_), None) => (),
                (Ok(_), Some(_)) => sink.at(&location, "is reserved for system releases"),
                (Err(invalid), _) => sink.at(&location, format!("the name {}", invalid.problem)),
            }
        }
        let (recorded, services): (Vec<_>, Vec<_>) = services.into_iter().unzip();
        let task = |key: &str| Some((key.to_owned(), document.get(key)?.to_string()));
        let record = record::Definition {
            name: application_name,
            tasks: TASKS.into_iter().filter_map(task).collect(),
            services: recorded,
            fallback: None,
            jobs: jobs::read(&mut root, &names, &lines),
        };
        let limit = MAX_RECORD_BYTES.max(record.jobs.len() * RECORD_BYTES_PER_JOB);
        if size(&record) > limit {
            root.report_key(
                "service",
                format!("the definitions exceed {limit} bytes; move long commands into scripts"),
            );
        }
        root.finish(|key| {
            let is_service_key =
                ["assets", "command", "container", "data", "port", "probe"].contains(&key);
            is_service_key.then(|| "belongs in a [service.NAME] table".to_owned())
        });
        let application = tasks.map(|tasks| Self { tasks, services, record });
        sink.into_result(application).map_err(|problems| with_lines(problems, &lines))
    }

    /// Whether the fleet's record has the same definition as this file. Compares parsed values,
    /// because different versions of the agent may format them differently.
    #[must_use]
    pub fn matches(&self, record: &record::Definition) -> bool {
        let is_same = |((own, definition), other): (
            (&ServiceDefinition, &Definition),
            &ServiceDefinition,
        )| {
            (&own.name, own.soak) == (&other.name, other.soak)
                && read_keys(other.keys.iter(), service).as_ref() == Ok(definition)
        };
        self.services.len() == record.services.len()
            && self.record.name == record.name
            && self.record.jobs == record.jobs
            && record.fallback.is_none()
            && self.record.services.iter().zip(&self.services).zip(&record.services).all(is_same)
            && read_keys(record.tasks.iter(), tasks).as_ref() == Ok(&self.tasks)
    }
}

/// Parses the key-value pairs that the fleet has recorded, with `read`, the parser of the table
/// that they came from.
pub(crate) fn read_keys<'k, T>(
    keys: impl Iterator<Item = (&'k String, &'k String)>,
    read: fn(&mut Section<'_>) -> Option<T>,
) -> Result<T, String> {
    let text = keys.flat_map(|(key, value)| [key, " = ", value, "\n"]).collect();
    let sink = Sink::default();
    let mut section = Section::root(tree::merge(FILE, &[(FILE.to_owned(), text)], &sink), &sink);
    let value = read(&mut section);
    section.finish(|_| None);
    sink.into_result(value)
        .map_err(|problems| problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
}

fn tasks(section: &mut Section<'_>) -> Option<Tasks> {
    let [migrate, contract] = TASKS.map(|key| section.read(key, defined_command).optional());
    Some(Tasks { migrate: migrate?, contract: contract? })
}

pub(crate) fn service(section: &mut Section<'_>) -> Option<Definition> {
    let sink = section.sink();
    let command = section.read("command", defined_command).optional();
    let entrypoint = section.read("entrypoint", entrypoint).optional();
    let container = container(section);
    let port = section.read("port", port).optional();
    let probe = section.optional_section("probe").map(fragment::service::probe);
    let probe = resolve::optional(probe, |probe| resolve::probe(probe, sink));
    let readiness = section.read("ready", one_of(READINESS)).optional();
    let [instances, instances_at_once] = ["instances", "instances_at_once"]
        .map(|key| section.read(key, number(INSTANCES)).optional());
    let holds_socket = section.read("socket", one_of(programs::SOCKETS)).optional();
    let stop_signal =
        section.read("stop_signal", one_of(ports::supervisor::StopSignal::ALL)).optional();
    let kill_mode = section.read("kill_mode", one_of(ports::supervisor::KillMode::ALL)).optional();
    let limits = resolve::limits(programs::limits(section.section("limits")));
    let soak = section.read("soak", duration(Duration::ZERO..=MAX_SOAK)).or(Duration::ZERO);
    let restart_if_hung = section.read("restart_if_hung", duration(HANG_LIMITS)).optional();
    let restart_on_success = section.read("restart_on_success", boolean).or(false);
    let assets = section.read("assets", folders::assets).optional();
    let data = section.read("data", folders::data_mode).optional();
    let (writable, persistent) = folders::read(section)?;
    let (container, unused_ports) = container?;
    let definition = Definition {
        command: command?,
        entrypoint: entrypoint?,
        container,
        unused_ports,
        port: port?,
        instances: instances?,
        instances_at_once: instances_at_once?,
        holds_socket: holds_socket?,
        probe: probe?,
        readiness: readiness?,
        stop_signal: stop_signal?,
        kill_mode: kill_mode?,
        limits: limits?,
        restart_if_hung: restart_if_hung?,
        restart_on_success: restart_on_success?,
        // The API carries milliseconds.
        soak: Duration::from_millis(soak?.as_millis() as u64),
        // A container gets fresh files at each start, but a `writable` folder would keep changes
        // across starts.
        writable: if container { Vec::new() } else { writable },
        persistent,
        data: data?,
        assets: assets?,
    };
    if let Some(problem) = definition.assets_conflict(Path::to_owned) {
        section.report_key("assets", problem);
        return None;
    }
    if definition.restart_if_hung.is_some()
        && matches!(definition.probe, Some(ports::ProbeSpec::Tcp { .. }))
    {
        section.report_key("restart_if_hung", "a TCP probe cannot see a hang; choose another kind");
        return None;
    }
    if definition.data == Some(DataMode::Exclusive) && definition.instances > Some(1) {
        let problem = "\"exclusive\" allows one process; remove instances, or set \"one-host\"";
        section.report_key("data", problem);
        return None;
    }
    Some(definition)
}

/// Returns whether the `container` table is present, and its `unused_ports`.
fn container(section: &mut Section<'_>) -> Option<(bool, Vec<u16>)> {
    if !section.has_table("container") {
        let refuse = |value: &Value| {
            Err(format!(
                "must be a table, not {}; write container = {{}}, or remove the key",
                kind(value)
            ))
        };
        return section.read("container", refuse).or((false, Vec::new()));
    }
    let mut table = section.section("container");
    let unused_ports = table.read("unused_ports", port_list).or(Vec::new());
    table.finish(|key| {
        let text = "no port is mapped; write container = {}, set port beside it, and make the program listen on PORT";
        ["port", "ports"].contains(&key).then(|| text.to_owned())
    });
    Some((true, unused_ports?))
}

fn port_list(value: &Value) -> Result<Vec<u16>, String> {
    match value {
        Value::Array(items) => items.iter().map(|item| number(1..=u16::MAX)(item)).collect(),
        other => Err(format!("must be a list of ports, such as [9000], not {}", kind(other))),
    }
}

fn defined_command(value: &Value) -> Result<Vec<String>, String> {
    let Some(program) = value.as_array().and_then(|argv| argv.first()?.as_str()) else {
        return Err(
            "must be a list of strings, the program first, such as [\"bin/rails\", \"server\"]"
                .into(),
        );
    };
    if program.starts_with('~') || program.split('/').any(|part| part == "..") {
        return Err("the program must be a path in the release, a name in PATH, or an absolute path, without `..` or `~`".into());
    }
    if !program.contains('/') && program.trim().contains(' ') {
        return Err(
            "no shell runs it, so make each word an item of the list, such as [\"node\", \"server.js\"]"
                .into(),
        );
    }
    command(value)
}

fn entrypoint(value: &Value) -> Result<Vec<String>, String> {
    if value.as_array().is_some_and(Vec::is_empty) {
        Ok(Vec::new())
    } else {
        defined_command(value)
    }
}

fn port(value: &Value) -> Result<u16, String> {
    match number(1..=u16::MAX)(value)? {
        ..FIRST_UNPRIVILEGED_PORT => Err(format!(
            "only the hosts can set a port below {FIRST_UNPRIVILEGED_PORT}; choose a higher one, such as 8080"
        )),
        port => Ok(port),
    }
}

fn table(value: &Value) -> Result<(), String> {
    if value.is_table() { Ok(()) } else { Err(format!("must be a table, not {}", kind(value))) }
}

fn misplaced_key(key: &str) -> Option<String> {
    if HOST_KEYS.contains(&key) {
        Some(
            "only the hosts can set it; move it to this service's table in their /etc/deployinator"
                .into(),
        )
    } else if key == "schedule" {
        Some("belongs in a [job.NAME] table".into())
    } else {
        top_level_key(key).or_else(|| fragment::is_policy(key).then(fragment::policy_key_hint))
    }
}

fn top_level_key(key: &str) -> Option<String> {
    (TASKS.contains(&key) || ["version", "name"].contains(&key))
        .then(|| "belongs at the top of the file, before the first table".into())
}

/// Flattens a service's table into the keys that a host can override one by one. A probe counts as
/// one key.
fn service_keys(table: &Table) -> Keys {
    let entries = table.iter().filter(|(key, _)| *key != "environment");
    let flat =
        entries.flat_map(|(key, value)| match value.as_table().filter(|_| key == "limits") {
            Some(limits) => limits
                .iter()
                .map(|(name, value)| (format!("{key}.{name}"), value.to_string()))
                .collect(),
            None => vec![(key.clone(), value.to_string())],
        });
    flat.collect()
}

fn size(record: &record::Definition) -> usize {
    let keys = record.services.iter().flat_map(|service| &service.keys).chain(&record.tasks);
    let names = record.services.iter().map(|service| service.name.as_str().len());
    keys.map(|(key, value)| key.len() + value.len())
        .chain(names)
        .chain(record.jobs.iter().map(jobs::size))
        .sum()
}

/// The line of each key, by its dotted name.
fn lines_of_keys(text: &str) -> BTreeMap<String, usize> {
    fn add(table: &DeTable<'_>, prefix: &str, text: &str, lines: &mut BTreeMap<String, usize>) {
        for (key, value) in table {
            let name = key_name(prefix, key.get_ref());
            if let DeValue::Table(inner) = value.get_ref() {
                add(inner, &name, text, lines);
            }
            lines.insert(name, tree::line_of(text, key.span().start));
        }
    }
    let mut lines = BTreeMap::new();
    add(DeTable::parse_recoverable(text).0.get_ref(), "", text, &mut lines);
    lines
}

/// Adds line numbers to the problems, and sorts them. A problem about a missing key gets the line
/// of its table.
fn with_lines(mut problems: Vec<Problem>, lines: &BTreeMap<String, usize>) -> Vec<Problem> {
    for Problem { key, line, .. } in &mut problems {
        let parent = key.rsplit_once('.').map_or("", |(parent, _)| parent);
        *line = lines.get(key.as_str()).or(lines.get(parent)).copied();
    }
    problems.sort_by_key(|problem| problem.line);
    problems
}
