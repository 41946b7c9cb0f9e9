//! Reads the programs from a folder, or from the tarballs of a release.

use std::{
    env, fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::Duration,
};

use api::Failure;
use flate2::read::GzDecoder;
use httpclient::{Client, Limits, Url};
use ports::fault::Chain;

use super::{Build, NAMES, Program};
use crate::{Session, record::view::digest};

const CHECKSUMS: &str = "SHA256SUMS";
const MAX_BYTES: u64 = 1 << 30;
const MAX_REDIRECTS: u8 = 5;
const NETWORK_TIMEOUT: Option<Duration> = Some(Duration::from_secs(30));
const BUILD_HINT: &str = "build them in a clone of the repository with `cargo xtask package`, and add `--programs target/package`; or pass the URL of a release's files";

/// The value of `--programs`.
pub(super) enum Source {
    Folder(PathBuf),
    Url(String),
}

impl Source {
    pub(super) fn new(option: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = option else {
            let own = env::current_exe()
                .map_err(|error| unusable(format!("find this program: {error}")))?;
            return Ok(Self::Folder(own.with_file_name("")));
        };
        let Some(url) =
            path.to_str().filter(|it| it.starts_with("https://") || it.starts_with("http://"))
        else {
            return Ok(Self::Folder(path.to_owned()));
        };
        // The checksums come from the same server, so over plain HTTP they would not show who sent
        // the files.
        if Url::parse(url).is_ok_and(|url| url.is_https() || url.is_loopback()) {
            return Ok(Self::Url(url.trim_end_matches('/').to_owned()));
        }
        let next = "use a valid https:// URL, or download the files and name their folder";
        Err(Failure::usage("--programs cannot trust this URL", next))
    }

    /// Reads the builds. From a release, reads only the tarballs for these processors.
    pub(super) async fn builds(
        &self,
        session: &Session,
        processors: &[&str],
    ) -> Result<Vec<Build>, Failure> {
        if let Self::Folder(folder) = self
            && (folder.join(NAMES[0]).exists() || !folder.join(CHECKSUMS).exists())
        {
            return Ok(vec![read_folder(folder)?]);
        }
        let checksums = String::from_utf8_lossy(&self.read(session, CHECKSUMS).await?).into_owned();
        let mut builds = Vec::new();
        for processor in processors {
            let Some((checksum, name)) = find_tarball(&checksums, processor)? else { continue };
            builds.push(unpack(name, &self.read(session, name).await?, checksum)?);
        }
        Ok(builds)
    }

    async fn read(&self, session: &Session, name: &str) -> Result<Vec<u8>, Failure> {
        match self {
            Self::Folder(folder) => read_file(&folder.join(name)),
            Self::Url(url) => download(session, &format!("{url}/{name}")).await.map_err(|cause| {
                let next = "check the URL of `--programs`, and your network";
                Failure::unavailable(format!("download {name}: {cause}"), next)
            }),
        }
    }
}

fn unusable(text: String) -> Failure {
    Failure::usage(text, &format!("the hosts need Linux builds of the programs: {BUILD_HINT}"))
}

fn read_file(path: &Path) -> Result<Vec<u8>, Failure> {
    fs::read(path).map_err(|error| unusable(format!("read {}: {error}", path.display())))
}

fn read_folder(folder: &Path) -> Result<Build, Failure> {
    let read = |name| program(name, read_file(&folder.join(name))?, &folder.display().to_string());
    NAMES.into_iter().map(read).collect::<Result<_, _>>().map(Build::new)
}

fn program(name: &'static str, content: Vec<u8>, location: &str) -> Result<Program, Failure> {
    if content.starts_with(b"\x7fELF") {
        Ok(Program { name, content })
    } else {
        Err(unusable(format!("{name} in {location} is not a Linux executable")))
    }
}

async fn download(session: &Session, url: &str) -> Result<Vec<u8>, String> {
    session.progress(&format!("downloading {}", url.rsplit('/').next().unwrap_or_default()));
    let limits = Limits {
        connect: NETWORK_TIMEOUT,
        first_byte: NETWORK_TIMEOUT,
        stall: NETWORK_TIMEOUT,
        total: None,
        body_bytes: Some(MAX_BYTES),
    };
    let describe = |error: httpclient::Error| Chain(&error).to_string();
    let client = Client::new().follow_redirects(MAX_REDIRECTS);
    let mut response =
        client.send(httpclient::Request::get(url), limits).await.map_err(describe)?;
    if !response.status().is_success() {
        return Err(format!("the server answered {}", response.status()));
    }
    let total =
        response.header("content-length").and_then(|it| it.parse().ok()).unwrap_or_default();
    let mut meter = session.frontend.meter("downloaded");
    let mut content = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        content.extend_from_slice(&chunk);
        meter(content.len() as u64, total);
    }
    Ok(content)
}

/// The checksum and the name of the tarball for a processor, in the output of `sha256sum`.
fn find_tarball<'a>(
    checksums: &'a str,
    processor: &str,
) -> Result<Option<(&'a str, &'a str)>, Failure> {
    let entries = checksums.lines().filter_map(|line| line.split_once(' '));
    let mut found = entries.map(|(sum, name)| (sum, name.trim().trim_start_matches('*'))).filter(
        |(_, name)| {
            name.starts_with("deployinator-")
                && name.ends_with(&format!("-{processor}.tar.gz"))
                && !name.contains('/')
        },
    );
    let first = found.next();
    if found.next().is_some() {
        let text = format!("{CHECKSUMS} lists several tarballs for {processor}");
        return Err(Failure::usage(text, "keep one release in each folder"));
    }
    Ok(first)
}

fn unpack(name: &str, tarball: &[u8], checksum: &str) -> Result<Build, Failure> {
    let found = digest(tarball);
    if !found.eq_ignore_ascii_case(checksum) {
        let text = format!("the SHA-256 of {name} is {found}, but {CHECKSUMS} has {checksum}");
        return Err(Failure::usage(text, "build or download it again, or check its source"));
    }
    let mut contents = NAMES.map(|_| Vec::new());
    extract(tarball, &mut contents).map_err(|error| unusable(format!("unpack {name}: {error}")))?;
    let programs =
        NAMES.into_iter().zip(contents).map(|(file, content)| program(file, content, name));
    programs.collect::<Result<_, _>>().map(Build::new)
}

fn extract(tarball: &[u8], contents: &mut [Vec<u8>]) -> io::Result<()> {
    for entry in tar::Archive::new(GzDecoder::new(tarball)).entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        if let Some(index) =
            NAMES.iter().position(|name| path.ends_with(Path::new("bin").join(name)))
        {
            contents[index].clear();
            entry.take(MAX_BYTES).read_to_end(&mut contents[index])?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, write::GzEncoder};

    use super::*;

    fn arm_program() -> Vec<u8> {
        [&b"\x7fELF"[..], &[0; 14], &[183, 0]].concat()
    }

    #[test]
    fn all_programs_must_be_linux_executables() {
        let dir = tempfile::tempdir().unwrap();
        let error = || read_folder(dir.path()).err().unwrap().text;
        assert!(error().contains("deployinatord: No such file"));
        for name in NAMES {
            fs::write(dir.path().join(name), arm_program()).unwrap();
        }
        assert_eq!(read_folder(dir.path()).unwrap().processor, Some("aarch64"));
        fs::write(dir.path().join("deployinator"), b"\xcf\xfa\xed\xfe").unwrap();
        assert!(error().ends_with("is not a Linux executable"));
    }

    #[test]
    fn a_tarball_is_chosen_by_processor() {
        let checksums = "a1  deployinator-0.5.0-x86_64.tar.gz\r\nb2 *deployinator-0.5.0-aarch64.tar.gz\nc3  other-riscv64.tar.gz";
        assert_eq!(
            find_tarball(checksums, "aarch64"),
            Ok(Some(("b2", "deployinator-0.5.0-aarch64.tar.gz")))
        );
        assert_eq!(find_tarball(checksums, "riscv64"), Ok(None));
        assert!(
            find_tarball(&format!("{checksums}\nd4  deployinator-0.4.0-x86_64.tar.gz"), "x86_64")
                .is_err()
        );
    }

    #[test]
    fn a_tarball_must_match_its_checksum() {
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for name in NAMES {
            let mut header = tar::Header::new_gnu();
            header.set_size(arm_program().len() as u64);
            builder
                .append_data(
                    &mut header,
                    format!("deployinator-0.5.0/bin/{name}"),
                    &arm_program()[..],
                )
                .unwrap();
        }
        let tarball = builder.into_inner().unwrap().finish().unwrap();
        assert_eq!(
            unpack("a.tar.gz", &tarball, &digest(&tarball)).unwrap().processor,
            Some("aarch64")
        );
        assert!(unpack("a.tar.gz", &tarball, &digest(b"")).err().unwrap().text.contains("SHA-256"));
    }

    #[test]
    fn plain_http_is_refused() {
        assert!(Source::new(Some(Path::new("http://example.com/releases"))).is_err());
    }
}
