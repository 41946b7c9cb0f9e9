//! Arguments of `run`.

use clap::Args;
use model::{HostId, JobName};

use super::ServiceArg;

#[derive(Debug, Args)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    /// Start this scheduled job now, instead of a command. It keeps running if you disconnect.
    #[arg(long, value_name = "NAME", conflicts_with = "words")]
    pub(crate) job: Option<JobName>,
    /// Mask secrets and escape control characters in a job's output, as on a terminal. Use it in
    /// CI.
    #[arg(long, conflicts_with_all = ["words", "detach"])]
    pub(crate) mask: bool,
    /// Host to run on. Default: that of the agent you connect to, or another one that has a
    /// release; for a job, its usual host.
    #[arg(long)]
    pub(crate) host: Option<HostId>,
    /// Print the run's id and return. The command keeps running, and its output is saved.
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Do not read standard input: the command gets an empty input, and no terminal. Use it in a
    /// `while read` loop.
    #[arg(short = 'n', long)]
    pub(crate) no_stdin: bool,
    /// Do not allocate a terminal. By default there is one if standard input, output and error are
    /// terminals.
    #[arg(short = 'T', long)]
    pub(crate) no_tty: bool,
    /// Program and arguments. A name is looked up in the service's PATH; a relative path starts at
    /// the release.
    #[arg(last = true, required_unless_present = "job", value_name = "COMMAND")]
    pub(crate) words: Vec<String>,
}
