//! `data save`: writes an archive to a new file, or to standard output.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    path::Path,
};

use api::{Exit, v1::SaveDataRequest};
use tempfile::TempPath;
use tokio::io::AsyncWriteExt as _;

use super::{
    announce,
    location::Location,
    transfer::{self, Transfer},
};
use crate::{
    args::SaveData,
    commands::{Context, shared::scratch},
    failure::Failure,
    render::warn,
};

pub(super) async fn run(context: &mut Context, args: &SaveData) -> Result<u8, Failure> {
    let is_stdout = args.to == Path::new("-");
    let name = if is_stdout { "standard output".to_owned() } else { args.to.display().to_string() };
    let unusable = |error: io::Error| {
        Failure::usage(format!("write to {name}: {error}"), "choose another --to")
    };
    let stdout = is_stdout.then(take_stdout).transpose().map_err(unusable)?;
    if !is_stdout && args.to.symlink_metadata().is_ok() {
        return Err(unusable(io::Error::other("it already exists")));
    }

    let service = super::service(context, &args.common).await?;
    let source = Location::find(context, &service, args.host.as_ref()).await?;
    // Even with `--live`: a scheduled backup must not go on saving the copy that a move left behind.
    source.check_not_superseded(&service)?;
    let subject = format!("{} on {}", source.services(), source.host);
    let stops = !args.live && !source.stands_by;
    if stops {
        source.check_stoppable()?;
        announce(
            context,
            args.common.yes,
            &format!("this stops {subject} until the data is saved, or you interrupt the command"),
        )?;
    } else if source.stands_by {
        warn(&format!("{} stands by, so its data may be outdated", source.host));
    }

    scratch::with_cleanup(async {
        let (file, partial) = match stdout {
            Some(file) => (file, None),
            None => {
                create_beside(&args.to).map(|(file, path)| (file, Some(path))).map_err(unusable)?
            }
        };
        let failed = |error| Failure { exit: Exit::Failed, ..unusable(error) };
        let mut file = tokio::fs::File::from_std(file);
        let mut count = transfer::meter("saved", source.size().await);
        let options = SaveDataRequest { live: args.live, ..SaveDataRequest::default() };
        let mut save = Transfer::save(context, &source, options).await?;
        while let Some(chunk) = save.next_chunk().await? {
            file.write_all(&chunk).await.map_err(failed)?;
            count(&chunk);
        }

        file.flush().await.map_err(failed)?;
        if let Some(partial) = partial {
            file.sync_all().await.map_err(failed)?;
            partial.persist_noclobber(&args.to).map_err(|it| failed(it.error))?;
            atomicfile::sync_parent(&Path::new(".").join(&args.to)).map_err(failed)?;
        }

        let done = source.done("data save", format!("saved the data of {subject} to {name}"));
        if stops {
            source.finish(context, &args.common, &done).await
        } else {
            context.finish(&done)
        }
    })
    .await
}

/// Reserves standard output for the archive. All messages then go to standard error.
fn take_stdout() -> io::Result<File> {
    if io::stdout().is_terminal() {
        return Err(io::Error::other("it is a terminal"));
    }
    let original = io::stdout().as_fd().try_clone_to_owned()?;
    nix::unistd::dup2_stdout(io::stderr())?;
    Ok(original.into())
}

/// Creates a file with mode 0600, which is deleted unless it gets its final name.
fn create_beside(path: &Path) -> io::Result<(File, TempPath)> {
    let folder = path.parent().unwrap_or(Path::new("."));
    Ok(tempfile::Builder::new().prefix(".deployinator-partial-").tempfile_in(folder)?.into_parts())
}
