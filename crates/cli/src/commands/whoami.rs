//! `whoami`: prints the caller's identity and role.

use api::Exit;

use super::Context;
use crate::failure::Failure;

pub(super) async fn run(context: &mut Context) -> Result<u8, Failure> {
    let identity = context.client.who_am_i().await?;
    context.printer.whoami(&identity);
    Ok(Exit::Done.code())
}
