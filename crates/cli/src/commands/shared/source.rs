//! Resolves and classifies the source of a push. For a path that is not uploaded, the agent's store
//! decides whether it is a directory or a Nix store path.

use std::{
    fmt, fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use dirstore::Archive;
use serde_json::Value;

use super::{image_source::ImageSource, input};
use crate::failure::Failure;

const MAX_SYMLINKS: usize = 40;

/// The source argument of a push.
#[derive(Debug)]
pub(crate) struct Source {
    /// An absolute path, an address or an image reference.
    pub(crate) name: String,
    pub(crate) kind: SourceKind,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SourceKind {
    Directory,
    /// An archive or an executable. Only unpacking shows whether an archive holds an image.
    File,
    /// It need not exist on this machine.
    StorePath,
    Image(ImageSource),
    /// An archive in a bucket or on a web server.
    Url,
}

impl Source {
    fn from_path(name: String) -> Self {
        let path = Path::new(&name);
        let is_directory = path.is_dir();
        let kind = if is_directory && ociimage::is_layout(path) {
            SourceKind::Image(ImageSource::Path(path.into(), None))
        } else if is_store_path(path) {
            SourceKind::StorePath
        } else if is_directory {
            SourceKind::Directory
        } else {
            SourceKind::File
        };
        Self { name, kind }
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(&self.name)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Resolves the source argument. `sha256` is the digest of an archive whose name does not contain
/// it.
pub(crate) fn resolve(argument: &Path, sha256: Option<&str>) -> Result<Source, Failure> {
    if let Some(address) = argument.to_str().filter(|address| Archive::is_url(address)) {
        let source =
            sha256.map_or(address.to_owned(), |digest| Archive::with_digest(address, digest));
        return Archive::read(&source).map(|_| Source { name: source, kind: SourceKind::Url }).map_err(|why| {
            let next = "pass the digest with --sha256 HEX, or use an archive that is named by its digest: \
                 `deployinator pack DIR`";
            Failure::rejected(format!("push {address}: {why}"), next)
        });
    }
    if sha256.is_some() {
        let text = format!(
            "push {}: --sha256 is for an archive in a bucket or on a web server",
            argument.display()
        );
        return Err(Failure::usage(text, "omit it, or push an archive's address"));
    }
    if let Some(name) = argument.to_str()
        && let Some(image) = ImageSource::parse(name)
        && !argument.exists()
    {
        return Ok(Source { name: name.to_owned(), kind: SourceKind::Image(image) });
    }
    let failed = |why: String| {
        let next = "push a directory with an executable bin/serve (bin/apply for a system), an archive of one, an executable, a Nix store path, or an image such as docker-daemon:NAME or docker://REGISTRY/NAME";
        Failure::rejected(format!("push {}: {why}", argument.display()), next)
    };
    if input::is_stdin(argument) {
        return input::text(argument).and_then(|text| parse_stdin(&text)).map(Source::from_path).map_err(|why| {
            let next = "pipe in a path, or the output of `nix build --json` for one package; an archive must be a file";
            Failure::rejected(format!("push from standard input: {why}"), next)
        });
    }
    let found = absolute(argument).map_err(failed)?;
    found
        .into_os_string()
        .into_string()
        .map(Source::from_path)
        .map_err(|_| failed("the path is not valid UTF-8".into()))
}

/// Makes a path absolute and resolves symlinks, because agents do not share this process's working
/// directory or symlinks. Stops at a store path, which need not exist locally.
pub(crate) fn absolute(argument: &Path) -> Result<PathBuf, String> {
    let mut path = argument.to_owned();
    for _ in 0..MAX_SYMLINKS {
        if is_store_path(&path) {
            return Ok(path);
        }
        match fs::read_link(&path) {
            Ok(target) => path = path.parent().unwrap_or(Path::new("")).join(target),
            // Not a symlink.
            Err(_) => break,
        }
    }
    argument.canonicalize().map_err(|error| match error.kind() {
        ErrorKind::NotFound => "no such file or directory".to_owned(),
        _ => error.to_string(),
    })
}

/// Whether the path is absolute and ends in `HASH-NAME`.
pub(crate) fn is_store_path(path: &Path) -> bool {
    let is_letter = |byte: u8| b"0123456789abcdfghijklmnpqrsvwxyz".contains(&byte);
    let name =
        path.file_name().and_then(|name| name.to_str()).and_then(|name| name.split_once('-'));
    let plain = !path.to_string_lossy().ends_with('/');
    plain
        && path.is_absolute()
        && name.is_some_and(|(hash, name)| {
            hash.len() == 32 && !name.is_empty() && hash.bytes().all(is_letter)
        })
}

/// Parses the output of `nix build --print-out-paths` or `nix build --json`.
fn parse_stdin(text: &str) -> Result<String, String> {
    let text = text.trim();
    if !text.starts_with('/') {
        return parse_nix_build(text);
    }
    if text.contains('\n') {
        return Err(format!(
            "it has {} lines, but only one release can be pushed",
            text.lines().count()
        ));
    }
    let found = absolute(Path::new(text)).map_err(|why| format!("{text}: {why}"))?;
    found.into_os_string().into_string().map_err(|_| "the path is not valid UTF-8".into())
}

/// Extracts the single store path from the output of `nix build --json`.
fn parse_nix_build(json: &str) -> Result<String, String> {
    if json.trim().is_empty() {
        return Err("it is empty".into());
    }
    let value: Value = serde_json::from_str(json)
        .map_err(|error| format!("it is not the JSON of `nix build --json`: {error}"))?;
    let Value::Array(built) = value else {
        return Err("it is not a list, as `nix build --json` prints".into());
    };
    let [one] = built.as_slice() else {
        return Err(format!(
            "it names {} packages, but only one release can be pushed",
            built.len()
        ));
    };
    let outputs = one.get("outputs").and_then(Value::as_object);
    let outputs = outputs.ok_or("it lacks the outputs that `nix build --json` prints")?;
    let out = match outputs.get("out") {
        None if outputs.len() == 1 => outputs.values().next(),
        out => out,
    };
    let out = out.and_then(Value::as_str);
    out.map(str::to_owned).ok_or_else(|| {
        let names: Vec<&str> = outputs.keys().map(String::as_str).collect();
        format!(
            "it has no output \"out\", only {}: push the store path of one of them",
            names.join(", ")
        )
    })
}

/// Resolves a path such as `./result` to the source that `push` would send. Returns other text
/// unchanged.
pub(crate) fn resolve_if_path(argument: String) -> String {
    let resolved = argument.contains('/').then(|| resolve(argument.as_ref(), None).ok());
    resolved.flatten().map_or(argument, |source| source.name)
}

#[cfg(test)]
mod tests {
    use api::Exit;

    use std::os::unix::fs::symlink;

    use super::*;

    const STORE_PATH: &str = "/nix/store/mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2";

    #[test]
    fn store_path_may_be_absent_or_symlinked() {
        let folder = tempfile::tempdir().unwrap();
        let link = folder.path().join("result");
        symlink(STORE_PATH, &link).unwrap();
        let further = folder.path().join("further");
        symlink("result", &further).unwrap();
        for argument in [Path::new(STORE_PATH), &link, &further] {
            assert_eq!(resolve(argument, None).unwrap().name, STORE_PATH, "{}", argument.display());
        }
        let inside = format!("{STORE_PATH}/bin");
        assert!(absolute(Path::new(&inside)).is_err(), "a subpath is not a store path");
    }

    #[test]
    fn a_directory_is_made_absolute_and_its_links_are_followed() {
        let folder = tempfile::tempdir().unwrap();
        let real = folder.path().canonicalize().unwrap().join("release");
        fs::create_dir(&real).unwrap();
        let link = folder.path().join("current");
        symlink("release", &link).unwrap();
        assert_eq!(resolve(&link, None).unwrap().name, real.to_str().unwrap());
        assert_eq!(
            absolute(&folder.path().join("none")),
            Err("no such file or directory".to_owned())
        );
        symlink("round", folder.path().join("round")).unwrap();
        assert!(absolute(&folder.path().join("round")).is_err(), "a symlink loop must terminate");
    }

    #[test]
    fn archive_url_requires_a_digest() {
        let digest = "0123456789abcdef".repeat(4);
        let resolve = |address: &str, sha256: Option<&str>| resolve(Path::new(address), sha256);
        let named = format!("s3://releases/web/dist-{digest}.tar.zst?region=eu-west-1");
        assert_eq!(resolve(&named, None).unwrap().name, named);
        let with_digest = resolve("https://example.com/web.tar.zst", Some(&digest)).unwrap();
        assert_eq!(with_digest.name, format!("https://example.com/web.tar.zst#sha256={digest}"));
        for (address, sha256, exit, expected) in [
            ("https://example.com/web.tar.zst", None, Exit::Rejected, "its SHA-256 is unknown"),
            (
                "https://example.com/web.tar.zst",
                Some("12"),
                Exit::Rejected,
                "64 hexadecimal digits",
            ),
            (
                "s3://releases",
                Some(&*digest),
                Exit::Rejected,
                "its address must be s3://BUCKET/KEY",
            ),
            ("/srv/releases/42", Some(&*digest), Exit::Usage, "--sha256 is for an archive"),
        ] {
            let failure = resolve(address, sha256).unwrap_err();
            assert!(failure.exit == exit && failure.text.contains(expected), "{failure:?}");
        }
    }

    #[test]
    fn sources_are_classified() {
        let kind = |argument: &Path| resolve(argument, None).unwrap().kind;
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        assert_eq!(kind(&root), SourceKind::Directory);
        fs::write(root.join("oci-layout"), "{}").unwrap();
        assert_eq!(kind(&root), SourceKind::Image(ImageSource::Path(root.clone(), None)));
        assert_eq!(kind(&root.join("oci-layout")), SourceKind::File);
        assert_eq!(kind(Path::new(STORE_PATH)), SourceKind::StorePath);
        assert_eq!(
            kind(format!("s3://releases/web-{}.tar.zst", "0".repeat(64)).as_ref()),
            SourceKind::Url
        );
        assert!(matches!(kind(Path::new("podman:shop")), SourceKind::Image(_)));
    }

    #[test]
    fn a_path_may_be_piped_in() {
        assert_eq!(parse_stdin(&format!("{STORE_PATH}\r\n")).unwrap(), STORE_PATH);
        assert!(
            parse_stdin(&format!("{STORE_PATH}\n/nix/store/y\n")).unwrap_err().contains("2 lines")
        );
        assert!(parse_stdin("/nowhere/at/all").unwrap_err().contains("no such file"));
    }

    #[test]
    fn nix_build_must_have_one_output() {
        let resolve = |outputs: &str| {
            parse_nix_build(&format!(
                r#"[{{"drvPath":"/nix/store/x.drv","outputs":{{{outputs}}}}}]"#
            ))
        };
        let out = format!(r#""out":"{STORE_PATH}""#);
        assert_eq!(resolve(&out).unwrap(), STORE_PATH);
        assert_eq!(resolve(&format!(r#"{out},"dev":"/nix/store/y""#)).unwrap(), STORE_PATH);
        assert_eq!(resolve(&format!(r#""bin":"{STORE_PATH}""#)).unwrap(), STORE_PATH);
        assert!(resolve(r#""bin":"/a","dev":"/b""#).unwrap_err().contains("only bin, dev"));
        assert!(parse_nix_build("").unwrap_err().contains("empty"));
        assert!(parse_nix_build("error: x").unwrap_err().contains("not the JSON"));
        assert!(parse_nix_build("[]").unwrap_err().contains("0 packages"));
        assert!(parse_nix_build("{}").unwrap_err().contains("not a list"));
    }
}
