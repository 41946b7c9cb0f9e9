//! Detects a download's format from its first bytes, because the address may have no extension.

use std::io::{self, BufRead as _, BufReader, Read};

use flate2::bufread::GzDecoder;

use super::chunk_reader::ChunkReader;

const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The offset of a tar header's magic bytes. Peeking this far also covers the whole header of a
/// zstd frame.
const TAR_MAGIC_AT: usize = 257;
const TAR_MAGIC: &[u8] = b"ustar";

/// The content of a download. Each reader consumes the whole input, so that the digest can be
/// verified.
pub(super) enum Content {
    Tar {
        stream: Box<dyn Read>,
        /// The uncompressed length, if the header records it.
        bytes: Option<u64>,
    },
    /// A program or a script.
    Executable(ChunkReader),
}

pub(super) fn detect(mut chunks: ChunkReader) -> io::Result<Content> {
    Ok(match chunks.peek(TAR_MAGIC_AT + TAR_MAGIC.len()) {
        [0x7f, b'E', b'L', b'F', ..] | [b'#', b'!', ..] => Content::Executable(chunks),
        [0xfd, b'7', b'z', b'X', b'Z', ..] | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => {
            return Err(io::Error::other("xz and bzip2 are not supported; decompress it first"));
        }
        start if start.starts_with(&GZIP) => {
            Content::Tar { stream: Box::new(Gunzip(Some(GzDecoder::new(chunks)))), bytes: None }
        }
        start
            if !start.starts_with(&ZSTD)
                && start.get(TAR_MAGIC_AT..).is_some_and(|it| it.starts_with(TAR_MAGIC)) =>
        {
            Content::Tar { stream: Box::new(chunks), bytes: None }
        }
        start => {
            let bytes = zstd::zstd_safe::get_frame_content_size(start).ok().flatten();
            Content::Tar { stream: Box::new(zstd::Decoder::with_buffer(chunks)?), bytes }
        }
    })
}

/// The first bytes of a file, decompressed if it is in a format that releases can have.
pub fn plain_head(file: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut file = BufReader::new(file);
    let start = file.fill_buf()?;
    let plain: Box<dyn Read> = match (start.starts_with(&GZIP), start.starts_with(&ZSTD)) {
        (true, _) => Box::new(GzDecoder::new(file)),
        (_, true) => Box::new(zstd::Decoder::with_buffer(file)?),
        _ => Box::new(file),
    };
    let mut head = Vec::new();
    plain.take(limit).read_to_end(&mut head)?;
    Ok(head)
}

/// Reads all members of a gzip file, and ignores what follows them, as `gzip` does: bsdtar pads its
/// output with zeros.
struct Gunzip(Option<GzDecoder<ChunkReader>>);

impl Read for Gunzip {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while let Some(mut member) = self.0.take() {
            let read = member.read(into);
            if !matches!(read, Ok(0)) || into.is_empty() {
                self.0 = Some(member);
                return read;
            }
            let mut rest = member.into_inner();
            if rest.peek(GZIP.len()).starts_with(&GZIP) {
                self.0 = Some(GzDecoder::new(rest));
            } else {
                io::copy(&mut rest, &mut io::sink())?;
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_is_decompressed() {
        let plain = &b"one two"[..];
        let mut gzip = Vec::new();
        flate2::read::GzEncoder::new(plain, flate2::Compression::fast())
            .read_to_end(&mut gzip)
            .unwrap();
        for file in [plain.to_vec(), gzip, zstd::encode_all(plain, 0).unwrap()] {
            assert_eq!(plain_head(&file[..], 3).unwrap(), b"one");
        }
    }
}
