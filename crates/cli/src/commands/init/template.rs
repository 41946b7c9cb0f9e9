//! Writes the text of a project's manifest.

use toml::Value;

use super::{
    data,
    project::{Project, Service},
};

const DEFAULT_PORT: u16 = 8080;

pub(super) fn render(project: &Project, name: &str) -> String {
    let mut lines = vec![
        "# How Deployinator runs this application. It rolls out and back with the code.".to_owned(),
        "version = 1".to_owned(),
        format!(
            "name = {}    # keeps other applications from replacing these services",
            Value::from(name)
        ),
        "\n# Runs once for each release, before any host starts it.".to_owned(),
        match &project.migrate {
            Some(command) => format!("migrate = {}", list(command)),
            None => r#"# migrate = ["bin/migrate"]"#.to_owned(),
        },
        "\n# Keep secrets out of this file.\n[environment]".to_owned(),
    ];
    lines.extend(project.environment_comment.lines().map(str::to_owned));
    lines.extend(
        project
            .environment
            .iter()
            .map(|(name, value)| format!("{name} = {}", Value::from(value.as_str()))),
    );
    lines.extend(project.services.iter().flat_map(|service| table(project, service)));
    lines.join("\n") + "\n"
}

fn table(project: &Project, service: &Service) -> Vec<String> {
    let name = &service.name;
    let key = if name.contains('.') { format!("\"{name}\"") } else { name.clone() };
    let mut lines = vec![format!("\n[service.{key}]")];
    let command = format!("command = {}", list(&service.command));
    if project.keeps_cmd && service.is_web {
        lines.push(format!("# Runs the image's CMD. To run something else:\n# {command}"));
    } else {
        lines.push(command);
    }
    if project.is_image() {
        lines.push(
            "container = {}    # as in Docker: each start gets a fresh copy of the image's files"
                .to_owned(),
        );
    }
    if service.is_web {
        lines.push(format!("port = {}    # passed as PORT", project.port.unwrap_or(DEFAULT_PORT)));
        lines.extend(project.probe.lines(project.fleet_level));
        lines.extend(project.assets.map(|folder| {
            format!(r#"assets = "{folder}"    # old and new releases offer each other's files"#)
        }));
    } else {
        lines.push(r#"soak = "15s"    # a new process must stay up this long"#.to_owned());
    }
    if !project.writable.is_empty() {
        lines.push(format!("writable = {}    # empty with each release", list(&project.writable)));
    }
    if !project.persistent.is_empty() {
        lines.push(format!(
            "persistent = {}    # kept, but not shared between hosts",
            list(&project.persistent)
        ));
        for (value, meaning) in data::CHOICES {
            let prefix = if project.data == Some(value) { "" } else { "# " };
            lines.push(format!("{prefix}data = \"{value}\"    # {meaning}"));
        }
    }
    lines
}

fn list(words: &[impl AsRef<str>]) -> Value {
    words.iter().map(|word| word.as_ref().to_owned()).collect::<Vec<_>>().into()
}
