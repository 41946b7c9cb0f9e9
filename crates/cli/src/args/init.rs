//! Arguments of `init`.

use clap::Args;
use config::FIRST_UNPRIVILEGED_PORT;
use model::{ApplicationName, ServiceName, ids::InvalidId};

#[derive(Debug, Args)]
#[command(
    after_help = "It recognises a Dockerfile, Rails, Django, Laravel, Node.js, Elixir, a Nix flake and a Procfile, and overwrites nothing."
)]
pub(crate) struct Init {
    /// The application's name. By default, it comes from the project's folder.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<ApplicationName>,
    /// Name the services SERVICE and SERVICE-worker instead of web and worker, for a second
    /// application, such as `--service blog-web`.
    #[arg(long, value_name = "SERVICE", value_parser = service)]
    pub(crate) service: Option<ServiceName>,
    /// The first service's port. By default, the one that the project declares, or 8080.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(i64::from(FIRST_UNPRIVILEGED_PORT)..))]
    pub(crate) port: Option<u16>,
    /// Print the JSON Schema of deployinator.toml, for editors, and write no file.
    #[arg(long, conflicts_with_all = ["name", "service", "port"])]
    pub(crate) schema: bool,
}

fn service(text: &str) -> Result<ServiceName, InvalidId> {
    let name: ServiceName = text.parse()?;
    if name.is_system() {
        return Err(InvalidId {
            kind: "service",
            value: text.to_owned(),
            problem: "is reserved for system releases",
        });
    }
    Ok(name)
}
