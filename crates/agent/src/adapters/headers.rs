//! Credentials for web servers, from the files that `store.headers` and `alarms.headers` name.

use config::HeaderFile;
use ports::{
    Fault, FaultKind,
    channel::{Headers, is_below},
};
use tonic::codegen::http::{HeaderName, HeaderValue};

/// The entry that applies to this address.
pub(super) fn entry_for<'a>(files: &'a [HeaderFile], address: &str) -> Option<&'a HeaderFile> {
    files.iter().filter(|entry| is_below(address, &entry.url)).max_by_key(|entry| entry.url.len())
}

/// The headers for a request to this address. The file is read each time, so that a token can be
/// rotated. `key` is the configuration key that lists `files`, for error messages.
pub(crate) fn headers_for(
    key: &str,
    files: &[HeaderFile],
    address: &str,
) -> Result<Headers, Fault> {
    let Some(HeaderFile { file, .. }) = entry_for(files, address) else {
        return Ok(Headers::default());
    };
    let text =
        ports::text::read_file(file, ports::text::LIMIT_BYTES).map_err(|error| error.to_string());
    text.and_then(|text| parse(&text)).map_err(|why| {
        Fault::new(
            FaultKind::Permanent,
            "read headers",
            format!("{} of {key}: {why}", file.display()),
        )
    })
}

fn parse(text: &str) -> Result<Headers, String> {
    let lines = (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let header = |(number, line): (usize, &str)| {
        let parts =
            line.split_once(':').map(|(name, value)| (name.to_owned(), value.trim().to_owned()));
        let is_valid = |(name, value): &(String, String)| {
            name.parse::<HeaderName>().is_ok() && value.parse::<HeaderValue>().is_ok()
        };
        // The error must not include the line, which may be a bare token.
        parts.filter(is_valid).ok_or_else(|| format!("line {number} must be `Name: value`"))
    };
    lines.map(header).collect::<Result<_, _>>().map(Headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_prefix_selects_headers_and_errors_hide_them() {
        let dir = tempfile::tempdir().unwrap();
        let entry = |url: &str, name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            HeaderFile { url: url.into(), file: dir.path().join(name) }
        };
        let files = [
            entry("https://h/web/", "web", "\u{feff}# ours\r\nPRIVATE-TOKEN: a:b\r\n"),
            entry("https://h/", "all", "bare-token\n"),
        ];
        assert_eq!(
            headers_for("store.headers", &files, "https://h/web/1").unwrap().0,
            [("PRIVATE-TOKEN".into(), "a:b".into())]
        );
        assert!(headers_for("store.headers", &files, "https://other/web/1").unwrap().0.is_empty());
        let error = ports::fault::Chain(
            &headers_for("store.headers", &files, "https://h/api").unwrap_err(),
        )
        .to_string();
        assert!(error.contains("line 1") && !error.contains("bare-token"), "{error}");
    }
}
