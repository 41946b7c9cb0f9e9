//! Caches over HTTP that behave badly, on loopback. Their threads end with the test's process; nobody waits for them.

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

/// How a cache behaves.
#[derive(Debug, Clone)]
pub(crate) enum Manner {
    /// It serves what is in this folder.
    Serves(PathBuf),
    /// It lets everybody know that it is a cache, and nobody what is in this folder.
    Denies(PathBuf),
    /// It takes connections, and never says a word.
    Dark,
    /// It serves small files, and of large ones so many bytes; then it says nothing more.
    Stalls { folder: PathBuf, after: usize },
    /// It serves small files, and large ones so slowly that there is time to do something: so many bytes every 20 ms.
    Slow { folder: PathBuf, step: usize },
}

/// A cache whose test looks at it, or ends it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cache {
    pub(crate) address: String,
    /// How many connections it was asked for.
    pub(crate) asked: Arc<AtomicUsize>,
    /// Bytes of files that it has sent.
    pub(crate) sent: Arc<AtomicUsize>,
    /// Whether it ends each new connection without a word.
    pub(crate) is_down: Arc<AtomicBool>,
}

/// Starts a cache; returns its address.
pub(crate) fn start(manner: Manner) -> String {
    start_watched(manner).address
}

/// The same, to be looked at.
pub(crate) fn start_watched(manner: Manner) -> Cache {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback");
    let address = format!("http://{}", listener.local_addr().expect("it is bound"));
    let cache = Cache { address, ..Cache::default() };
    let watched = cache.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            cache.asked.fetch_add(1, Relaxed);
            if !cache.is_down.load(Relaxed) {
                let (manner, cache) = (manner.clone(), cache.clone());
                thread::spawn(move || answer(stream, &manner, &cache));
            }
        }
    });
    watched
}

/// An address at which nobody listens.
pub(crate) fn closed() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback");
    format!("http://{}", listener.local_addr().expect("it is bound"))
}

fn answer(mut stream: TcpStream, manner: &Manner, cache: &Cache) {
    const SMALL: usize = 64 * 1024;
    const GZIP: &[u8] = &[0x1f, 0x8b];
    let mut reader = BufReader::new(stream.try_clone().expect("a second handle"));
    while let Some((method, path)) = request(&mut reader) {
        let folder = match manner {
            Manner::Dark => hang(),
            Manner::Denies(_) if path != "/nix-cache-info" => {
                let _ = stream.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
                continue;
            }
            Manner::Serves(folder)
            | Manner::Denies(folder)
            | Manner::Stalls { folder, .. }
            | Manner::Slow { folder, .. } => folder,
        };
        let Ok(content) = fs::read(folder.join(path.trim_start_matches('/'))) else {
            let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n");
            continue;
        };
        // As a cache that was told to compress what it says of its paths.
        let coding = if content.starts_with(GZIP) { "content-encoding: gzip\r\n" } else { "" };
        let head = format!("HTTP/1.1 200 OK\r\n{coding}content-length: {}\r\n\r\n", content.len());
        let _ = stream.write_all(head.as_bytes());
        match manner {
            _ if method == "HEAD" => (),
            Manner::Stalls { after, .. } if content.len() > SMALL => {
                let _ = stream.write_all(&content[..(*after).min(content.len())]);
                hang()
            }
            Manner::Slow { step, .. } if content.len() > SMALL => {
                for part in content.chunks(*step) {
                    if stream.write_all(part).is_err() {
                        return;
                    }
                    // The pace of a cache, not a wait for anything.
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
fn request(reader: &mut BufReader<TcpStream>) -> Option<(String, String)> {
    let mut first = String::new();
    reader.read_line(&mut first).ok().filter(|read| *read > 0)?;
    let mut line = String::new();
    while reader.read_line(&mut line).ok()? > 2 {
        line.clear();
    }
    let mut words = first.split(' ');
    Some((words.next()?.to_owned(), words.next()?.to_owned()))
}
