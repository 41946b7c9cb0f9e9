//! Arguments of `events`.

use api::v1::Cursor;
use clap::Args;

use super::ServiceFilter;

#[derive(Debug, Args)]
pub(crate) struct Events {
    #[command(flatten)]
    pub(crate) service: ServiceFilter,
    /// Keep printing new events.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only events after this position, such as 42.0.
    #[arg(long)]
    pub(crate) after: Option<Cursor>,
}
