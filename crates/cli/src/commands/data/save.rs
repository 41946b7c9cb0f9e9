//! `data save`: writes an archive to a new file, or to standard output.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    path::Path,
};

use api::{Exit, v1::SaveDataRequest};
use tempfile::TempPath;
use tokio::io::AsyncWriteExt as _;

use super::{
    STOP_LENGTH, announce,
    location::Location,
    transfer::{self, Transfer},
};
use crate::{
    args::SaveData,
    commands::{
        Context,
        shared::{privacy, scratch},
    },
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
        let effect = format!("this stops {subject} {STOP_LENGTH}");
        announce(context, args.common.yes, source.service_names(), &effect).await?;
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
        if let Some(partial) = &partial {
            privacy::warn_unless_private(partial, &args.to);
        }
        let failed = |error| Failure { exit: Exit::Failed, ..unusable(error) };
        let mut file = tokio::fs::File::from_std(file);
        let mut count = transfer::meter("saved", source.size().await);
        let options =
            SaveDataRequest { live: args.live, copy_first: stops, ..SaveDataRequest::default() };
        let mut save = Transfer::save(context, &source, options).await?;
        while let Some(chunk) = save.next_chunk().await? {
            file.write_all(&chunk).await.map_err(failed)?;
            count(&chunk);
        }

        file.flush().await.map_err(failed)?;
        if let Some(partial) = partial {
            file.sync_all().await.map_err(failed)?;
            persist_new(partial, &args.to).map_err(failed)?;
            atomicfile::sync_parent(&Path::new(".").join(&args.to)).map_err(failed)?;
        }

        let done = source.done("data save", format!("saved the data of {subject} to {name}"));
        context.printer.done(&done);
        if stops {
            let drains = std::mem::take(&mut save.result.stopped);
            drop(save);
            source.wait_after_save(context, args.common.timeout, &drains).await?;
        }
        Ok(0)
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

/// Gives the file its final name, unless that is taken.
fn persist_new(partial: TempPath, path: &Path) -> io::Result<()> {
    // This needs hard links or an exclusive rename, and a drive with exFAT may have neither.
    partial.persist_noclobber(path).or_else(|refused| reserve_and_rename(refused.path, path))
}

fn reserve_and_rename(partial: TempPath, path: &Path) -> io::Result<()> {
    File::create_new(path)?;
    partial.persist(path).map_err(|refused| {
        let _ = fs::remove_file(path);
        refused.error
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn both_ways_to_name_an_archive_overwrite_nothing() {
        for persist in [persist_new, reserve_and_rename] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("web.tar");
            let save = |content: &str| {
                let (_, partial) = create_beside(&path).unwrap();
                fs::write(&partial, content).unwrap();
                persist(partial, &path)
            };

            save("first").unwrap();
            assert_eq!(save("second").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
            assert_eq!(fs::read_to_string(&path).unwrap(), "first");
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        }
    }
}
