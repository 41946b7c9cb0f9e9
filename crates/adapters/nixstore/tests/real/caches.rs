//! Faulty HTTP caches on loopback. Their threads are detached and end with the test process.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

#[derive(Debug, Clone)]
pub(crate) enum Behaviour {
    /// Serves the directory normally.
    Serves(PathBuf),
    /// Serves `nix-cache-info`, and returns 403 for everything else.
    Denies(PathBuf),
    /// Accepts connections but never responds.
    Unresponsive,
    /// Hangs after sending `after` bytes of a large file.
    Stalls { folder: PathBuf, after: usize },
    /// Sends large files at `step` bytes per 20 ms.
    Slow { folder: PathBuf, step: usize },
}

/// A handle to observe and control a running cache.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cache {
    pub(crate) address: String,
    /// The number of accepted connections.
    pub(crate) connections: Arc<AtomicUsize>,
    /// The number of body bytes sent.
    pub(crate) sent: Arc<AtomicUsize>,
    /// While set, new connections are closed immediately.
    pub(crate) is_down: Arc<AtomicBool>,
}

/// Starts a cache; returns its address.
pub(crate) fn start(behaviour: Behaviour) -> String {
    start_with_handle(behaviour).address
}

/// Starts a cache and returns its handle.
pub(crate) fn start_with_handle(behaviour: Behaviour) -> Cache {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind a loopback port");
    let address = format!("http://{}", listener.local_addr().expect("local address"));
    let cache = Cache { address, ..Cache::default() };
    let handle = cache.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            cache.connections.fetch_add(1, Relaxed);
            if !cache.is_down.load(Relaxed) {
                let behaviour = behaviour.clone();
                let cache = cache.clone();
                thread::spawn(move || serve(stream, &behaviour, &cache));
            }
        }
    });
    handle
}

/// The URL of a closed port.
pub(crate) fn closed_url() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind a loopback port");
    format!("http://{}", listener.local_addr().expect("local address"))
}

fn serve(mut stream: TcpStream, behaviour: &Behaviour, cache: &Cache) {
    const SMALL_FILE_BYTES: usize = 64 * 1024;
    const GZIP: &[u8] = &[0x1f, 0x8b];
    let mut reader = BufReader::new(stream.try_clone().expect("clone the stream"));
    while let Some((method, path)) = read_request(&mut reader) {
        let folder = match behaviour {
            Behaviour::Unresponsive => hang(),
            Behaviour::Denies(_) if path != "/nix-cache-info" => {
                let _ = stream.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
                continue;
            }
            Behaviour::Serves(folder)
            | Behaviour::Denies(folder)
            | Behaviour::Stalls { folder, .. }
            | Behaviour::Slow { folder, .. } => folder,
        };
        let Ok(content) = fs::read(folder.join(path.trim_start_matches('/'))) else {
            let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n");
            continue;
        };
        // Mimic a cache that is configured to compress its metadata.
        let coding = if content.starts_with(GZIP) { "content-encoding: gzip\r\n" } else { "" };
        let head = format!("HTTP/1.1 200 OK\r\n{coding}content-length: {}\r\n\r\n", content.len());
        let _ = stream.write_all(head.as_bytes());
        match behaviour {
            _ if method == "HEAD" => (),
            Behaviour::Stalls { after, .. } if content.len() > SMALL_FILE_BYTES => {
                let _ = stream.write_all(&content[..(*after).min(content.len())]);
                hang()
            }
            Behaviour::Slow { step, .. } if content.len() > SMALL_FILE_BYTES => {
                for part in content.chunks(*step) {
                    if stream.write_all(part).is_err() {
                        return;
                    }
                    cache.sent.fetch_add(part.len(), Relaxed);
                    // This sleep throttles the transfer.
                    thread::sleep(std::time::Duration::from_millis(20));
                }
            }
            _ => {
                cache.sent.fetch_add(content.len(), Relaxed);
                let _ = stream.write_all(&content);
            }
        }
    }
}

fn hang() -> ! {
    loop {
        thread::park();
    }
}

/// Method and path of the next request.
fn read_request(reader: &mut BufReader<TcpStream>) -> Option<(String, String)> {
    let mut first = String::new();
    reader.read_line(&mut first).ok().filter(|read| *read > 0)?;
    let mut line = String::new();
    while reader.read_line(&mut line).ok()? > 2 {
        line.clear();
    }
    let mut fields = first.split(' ');
    Some((fields.next()?.to_owned(), fields.next()?.to_owned()))
}
