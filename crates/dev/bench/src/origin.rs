//! A web server that answers every request with one file, from memory.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    process::ExitCode,
    thread,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    listen: SocketAddr,
    file: PathBuf,
}

/// Serves until the process is killed.
pub(crate) fn run(Options { listen, file }: &Options) -> ExitCode {
    match fs::read(file).and_then(|bytes| Ok((TcpListener::bind(listen)?, bytes))) {
        Ok((listener, bytes)) => serve(&listener, &bytes, usize::MAX),
        Err(error) => eprintln!("serve {} at {listen}: {error}", file.display()),
    }
    ExitCode::FAILURE
}

/// Returns after this many requests.
pub(crate) fn serve(listener: &TcpListener, bytes: &[u8], requests: usize) {
    thread::scope(|scope| {
        for stream in listener.incoming().take(requests).flatten() {
            // The client reports a failed transfer.
            scope.spawn(move || drop(respond(&stream, bytes)));
        }
    });
}

fn respond(mut stream: &TcpStream, bytes: &[u8]) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        if line?.is_empty() {
            break;
        }
    }
    write!(
        stream,
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        bytes.len()
    )?;
    stream.write_all(bytes)
}
