//! Recognises schedulers: processes that send periodic tasks, and would send each task once for
//! each copy that runs.

use std::collections::BTreeSet;

use model::{
    ServiceName,
    definition::{DataMode, Definition, ServiceDefinition},
};
use toml::Value;

/// Names of schedulers' services, programs and subcommands, besides those that end in `scheduler`.
const NAMES: [&str; 9] = [
    "beat",
    "celerybeat",
    "clock",
    "clockwork",
    "cron",
    "crond",
    "periodiq",
    "schedule:work",
    "supercronic",
];
const SCRIPT_EXTENSIONS: [&str; 8] = ["py", "rb", "js", "mjs", "cjs", "ts", "php", "sh"];

/// The services that only one host may declare, because they are schedulers.
///
/// A service with a port is left out, because it serves requests too. So is one with a data host,
/// which the fleet already runs on that host alone.
#[must_use]
pub fn schedulers(definition: &Definition) -> BTreeSet<ServiceName> {
    let needs_one_host = |service: &&ServiceDefinition| {
        let command = service.keys.get("command").and_then(|text| text.parse::<Value>().ok());
        let command = command.and_then(|list| list.try_into::<Vec<String>>().ok());
        !service.keys.contains_key("port")
            && !matches!(service.data_mode(), Some(DataMode::Exclusive | DataMode::OneHost))
            && is_scheduler(service.name.as_str(), &command.unwrap_or_default())
    };
    definition.services.iter().filter(needs_one_host).map(|service| service.name.clone()).collect()
}

/// Whether a service's name or its command is that of a scheduler.
#[must_use]
pub fn is_scheduler(name: &str, command: &[String]) -> bool {
    let line = command.join(" ");
    // RedBeat's copies share a lock, so that only one of them sends tasks.
    !line.contains("redbeat")
        && (names_scheduler(name) || line.split([';', '&', '|']).any(starts_scheduler))
}

fn starts_scheduler(command: &str) -> bool {
    let words: Vec<&str> =
        command.split([' ', '"', '\'']).filter(|word| !word.is_empty()).collect();
    let has_any = |options: [&str; 2]| words.iter().any(|word| options.contains(word));
    let mut follows_option = false;
    for word in &words {
        let file = word.rsplit('/').next().unwrap_or(word);
        let script = file.rsplit_once('.').filter(|(_, end)| SCRIPT_EXTENSIONS.contains(end));
        let name = script.map_or(file, |(stem, _)| stem);
        // The values of options and variables name queues and modules, which prove nothing.
        let is_value = word.starts_with('-') || word.contains('=') || follows_option;
        follows_option =
            word.starts_with('-') && !word.contains('=') && !["-c", "-m", "--"].contains(word);
        match name {
            _ if is_value && script.is_none() => (),
            // Each of Huey's consumers also sends the periodic tasks.
            "huey_consumer" | "run_huey" => return !has_any(["-n", "--no-periodic"]),
            // Only names of queues follow.
            _ if name.ends_with("worker") => break,
            _ if names_scheduler(name) => return true,
            _ => (),
        }
    }
    command.contains("celery") && has_any(["-B", "--beat"])
}

fn names_scheduler(name: &str) -> bool {
    let last_word = name.rsplit(['-', '_', '.']).next().unwrap_or(name);
    NAMES.contains(&last_word) || last_word.ends_with("scheduler")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs_scheduler(command: &str) -> bool {
        is_scheduler("jobs", &command.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn commands_of_schedulers_are_recognised() {
        for command in [
            "celery -A shop beat -l INFO",
            "python3 vendor/bin/celery --app=shop worker -B",
            "python3 -m celery -A shop worker --beat",
            "sh -c celery -A shop worker & celery -A shop beat",
            "python3 -u clock.py",
            "python3 manage.py rqscheduler",
            "bundle exec clockwork config/times.rb",
            "bundle exec rake resque:scheduler",
            "php artisan schedule:work",
            "huey_consumer.py shop.huey",
        ] {
            assert!(runs_scheduler(command), "{command}");
        }
    }

    #[test]
    fn ordinary_workers_are_not_schedulers() {
        for command in [
            "celery -A scheduler worker --without-heartbeat -Q beat",
            "rq worker --with-scheduler cron",
            "bundle exec sidekiq -q scheduler",
            "env QUEUE=resque-scheduler rake resque:work",
            "python3 -B heartbeat.py",
            "huey_consumer shop.huey --no-periodic",
            "celery -A shop beat -S redbeat.RedBeatScheduler",
        ] {
            assert!(!runs_scheduler(command), "{command}");
        }
    }

    #[test]
    fn services_with_a_port_or_a_data_host_need_no_placement() {
        let text = r#"
            version = 1
            [service.clock]
            port = 8080
            [service.clock-worker]
            [service.shop-clock]
            [service.times]
            command = ["celery", "beat"]
            [service.beat]
            data = "one-host"
        "#;
        let manifest = crate::parse(text.as_bytes()).unwrap();
        let found = schedulers(&manifest.application().unwrap().unwrap().record);
        assert_eq!(
            found.iter().map(ServiceName::as_str).collect::<Vec<_>>(),
            ["shop-clock", "times"]
        );
    }
}
