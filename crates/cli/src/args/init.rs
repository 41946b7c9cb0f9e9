//! Arguments of `init`.

use clap::Args;

#[derive(Debug, Args)]
#[command(
    after_help = "It recognises a Dockerfile, Rails, Django, Node.js, Elixir, a Nix flake and a Procfile, and overwrites nothing."
)]
pub(crate) struct Init {
    /// Print the JSON Schema of deployinator.toml, for editors, and write no file.
    #[arg(long)]
    pub(crate) schema: bool,
}
