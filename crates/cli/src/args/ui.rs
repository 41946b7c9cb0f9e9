//! Arguments of `ui`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Ui {
    /// Port on 127.0.0.1 to listen on. Default: any free port.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Print the page's address without opening a browser.
    #[arg(long)]
    pub(crate) no_open: bool,
}
