//! Downloads from peers that misbehave.

use std::{io::Read as _, sync::Mutex};

use futures_util::stream;

use super::*;
use crate::distribution::{lock, spool::Spool};

/// Faulty peers send all pieces before this one correctly.
const FAULTY_PIECE: u32 = 10;
const PIECES: u32 = 20;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    WrongManifest,
    WrongPiece,
    Stalls,
    WaitsForever,
    Disconnects,
}

#[derive(Clone)]
struct TestPeer {
    registry: Arc<Registry>,
    fault: Fault,
    requested: Arc<Mutex<Vec<u32>>>,
}

#[ports::async_trait]
impl PieceSource for TestPeer {
    async fn manifest(&self, request: PiecesRequest) -> Result<Chunk, Status> {
        let mut chunk = self.registry.manifest(&request.parcel).await?;
        chunk.data[20] ^= u8::from(self.fault == Fault::WrongManifest);
        Ok(chunk)
    }

    async fn pieces(&self, request: PiecesRequest) -> Result<Chunks, Status> {
        lock(&self.requested).extend(&request.pieces);
        let good = request.pieces.iter().filter(|piece| **piece < FAULTY_PIECE).count();
        let chunks = self.registry.pieces(request).await?;
        let repeat = |data: Vec<u8>| stream::repeat(Ok(Chunk { data }));
        let rest = match self.fault {
            Fault::None | Fault::WrongManifest => return Ok(chunks),
            Fault::WrongPiece => repeat(vec![1; 16 << 10]).boxed(),
            Fault::Stalls => stream::pending().boxed(),
            Fault::WaitsForever => {
                tokio_stream::StreamExt::throttle(repeat(Vec::new()), Duration::from_secs(1))
                    .boxed()
            }
            Fault::Disconnects => stream::empty().boxed(),
        };
        Ok(chunks.take(good).chain(rest).boxed())
    }
}

async fn seeded(dir: &Path) -> (Arc<Parcel>, TestPeer) {
    let spool = Spool::create(dir, 0).unwrap();
    spool.write(0, (7..PIECES << 14).map(|at| (at % 251) as u8).collect()).await.unwrap();
    let parcel = Parcel::complete(spool).await.unwrap();
    let registry = Arc::<Registry>::default();
    registry.add(&parcel);
    (parcel, TestPeer { registry, fault: Fault::None, requested: Arc::default() })
}

fn both_trees(peers: &[&TestPeer]) -> [Vec<(HostId, TestPeer)>; TREES] {
    [(); TREES].map(|()| {
        peers
            .iter()
            .zip(1..)
            .map(|(peer, n)| (format!("h{n}").parse().unwrap(), (*peer).clone()))
            .collect()
    })
}

fn content(parcel: &Parcel) -> Vec<u8> {
    let mut bytes = Vec::new();
    parcel.spool.at(0).read_to_end(&mut bytes).unwrap();
    bytes
}

#[tokio::test(start_paused = true)]
async fn download_resumes_from_next_ancestor() {
    for fault in [
        Fault::WrongManifest,
        Fault::WrongPiece,
        Fault::Stalls,
        Fault::WaitsForever,
        Fault::Disconnects,
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (original, seed) = seeded(dir.path()).await;
        let parent = TestPeer { fault, requested: Arc::default(), ..seed.clone() };
        let sources = both_trees(&[&parent, &seed]);
        let registry = Registry::default();
        let copy = download(original.digest, &sources, dir.path(), &registry, &Progress::ignored())
            .await
            .unwrap();
        assert!(content(&copy) == content(&original), "{fault:?}");
        let mut from_seed = lock(&seed.requested).clone();
        from_seed.sort_unstable();
        let first = if fault == Fault::WrongManifest { PIECES } else { FAULTY_PIECE };
        assert_eq!(from_seed, Vec::from_iter(first..PIECES), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn pieces_and_failures_stream_to_children() {
    let dir = tempfile::tempdir().unwrap();
    let (original, seed) = seeded(dir.path()).await;
    let parent = TestPeer { registry: Arc::default(), ..seed.clone() };
    let parent_sources = both_trees(&[&TestPeer { fault: Fault::Stalls, ..seed }]);
    let child_sources = both_trees(&[&parent]);
    let received = Arc::new(AtomicU64::new(0));
    let registry = Registry::default();
    let ignored = Progress::ignored();
    let counter = received.clone();
    let progress = Progress::new(move |so_far| counter.store(so_far.bytes_done, Ordering::Relaxed));
    let (child, parent) = tokio::join!(
        download(original.digest, &child_sources, dir.path(), &registry, &progress),
        download(original.digest, &parent_sources, dir.path(), &parent.registry, &ignored),
    );
    assert_eq!(parent.err().unwrap().to_string(), "h1: no answer in time");
    assert!(child.is_err());
    assert_eq!(received.load(Ordering::Relaxed), u64::from(FAULTY_PIECE) << 14);
}
