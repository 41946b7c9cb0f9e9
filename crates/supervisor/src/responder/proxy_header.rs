//! Skips the header of the PROXY protocol, version 1 or 2, with which some balancers begin their
//! checks.
//!
//! Only its length is read. Its addresses are ignored, because any client could claim a balancer's
//! address in them.

use tokio::io::{AsyncRead, AsyncReadExt};

use super::rejections::Cause;

const V1_SIGNATURE: &[u8] = b"PROXY ";
/// The protocol's limit, including the line's end.
const V1_LIMIT_BYTES: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The signature, a byte for version and command, a byte for the address family, and the length of
/// the remainder.
const V2_FIXED_BYTES: usize = 16;
/// The protocol allows 64 KiB, but balancers send a few hundred bytes at most.
const V2_LIMIT_BYTES: usize = 4096;

/// Reads past the header, if there is one. Returns the bytes that were read beyond it: at least
/// one.
pub(super) async fn skip(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, Cause> {
    let mut bytes = Vec::with_capacity(512);
    loop {
        let has_ended = !matches!(stream.read_buf(&mut bytes).await, Ok(1..));
        match length(&bytes)? {
            Some(length) if length < bytes.len() => return Ok(bytes.split_off(length)),
            _ if has_ended => return Err(Cause::NoRequest),
            _ => (),
        }
    }
}

/// The header's length, which is 0 if there is no header. `None` if it takes more bytes to tell.
fn length(bytes: &[u8]) -> Result<Option<usize>, Cause> {
    if bytes.starts_with(V1_SIGNATURE) {
        match bytes.iter().take(V1_LIMIT_BYTES).position(|byte| *byte == b'\n') {
            Some(end) => Ok(Some(end + 1)),
            None if bytes.len() < V1_LIMIT_BYTES => Ok(None),
            None => Err(Cause::InvalidProxyHeader),
        }
    } else if let Some(rest) = bytes.strip_prefix(V2_SIGNATURE) {
        let [version_and_command, _family, high, low, ..] = *rest else { return Ok(None) };
        let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]));
        let is_valid = version_and_command >> 4 == 2 && length <= V2_LIMIT_BYTES;
        if is_valid { Ok(Some(length)) } else { Err(Cause::InvalidProxyHeader) }
    } else if V1_SIGNATURE.starts_with(bytes) || V2_SIGNATURE.starts_with(bytes) {
        Ok(None)
    } else {
        Ok(Some(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_survives_any_packet_split() {
        const REQUEST: &[u8] = b"PROPFIND / HTTP/1.0\r\n\r\n";
        let headers = [
            Vec::new(),
            b"PROXY UNKNOWN\r\n".to_vec(),
            b"PROXY TCP6 ::1 ::1 40000 8079\r\n".to_vec(),
            [V2_SIGNATURE, b"\x20\0\0\0"].concat(),
            [V2_SIGNATURE, b"\x21\x11\x03\x00", &[b'\n'; 0x300]].concat(),
        ];
        for header in headers {
            let sent = [&header, REQUEST].concat();
            for end in 0..sent.len() {
                let mut stream = sent[..end].chain(&sent[end..]);
                let mut request = skip(&mut stream).await.unwrap();
                stream.read_to_end(&mut request).await.unwrap();
                assert_eq!(request, REQUEST, "{} at {end}", header.escape_ascii());
            }
        }
    }

    #[tokio::test]
    async fn header_that_is_invalid_or_has_no_request_is_rejected() {
        for (sent, cause) in [
            (Vec::new(), Cause::NoRequest),
            (b"PROXY UNKNOWN\r\n".to_vec(), Cause::NoRequest),
            ([V2_SIGNATURE, b"\x21\x11\0\x0c"].concat(), Cause::NoRequest),
            ([V1_SIGNATURE, &[b'1'; 200], b"\r\nGET"].concat(), Cause::InvalidProxyHeader),
            ([V2_SIGNATURE, b"\x30\0\0\0GET"].concat(), Cause::InvalidProxyHeader),
            ([V2_SIGNATURE, b"\x21\x11\xff\xff"].concat(), Cause::InvalidProxyHeader),
        ] {
            assert_eq!(skip(&mut &sent[..]).await, Err(cause), "{}", sent.escape_ascii());
        }
    }
}
