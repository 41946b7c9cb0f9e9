//! Many secrets and a rate-limited source, on a paused clock.

use std::{collections::BTreeSet, fs, sync::Mutex};

use tempfile::TempDir;

use super::*;

const COUNT: usize = 200;
const READ_TIME: Duration = Duration::from_millis(333);
const MINUTE: Duration = Duration::from_secs(60);

/// Answers three reads a second.
#[derive(Default)]
struct Source {
    queue: tokio::sync::Mutex<()>,
    reads: Mutex<Vec<String>>,
    /// Injected faults. Each fails the next read of the named secret.
    faults: Mutex<Vec<(&'static str, FaultKind)>>,
}

#[ports::async_trait]
impl SecretSource for Source {
    async fn read(&self, secret: &Secret) -> Result<String, Fault> {
        let _turn = self.queue.lock().await;
        sleep(READ_TIME).await;
        self.reads.lock().unwrap().push(secret.id.clone());
        let mut faults = self.faults.lock().unwrap();
        match faults.iter().position(|(id, _)| *id == secret.id) {
            Some(at) => Err(Fault::new(faults.remove(at).1, format!("read {secret}"), "refused")),
            None => Ok("value".to_owned()),
        }
    }
}

impl Source {
    fn take_reads(&self) -> Vec<String> {
        std::mem::take(&mut self.reads.lock().unwrap())
    }
}

fn secrets(dir: &TempDir, count: usize) -> (Secrets, Arc<Source>) {
    let wanted =
        (0..count).map(|n| (format!("S{n}"), format!("ssm:/{n:03}").parse().unwrap())).collect();
    let root = dir.path().join("run");
    let cache = SecretsFile { wanted, file: root.join("web.env"), root };
    let source = Arc::<Source>::default();
    (Secrets::with_cache(cache, source.clone(), &"web".parse().unwrap()), source)
}

#[tokio::test(start_paused = true)]
async fn checks_wait_until_each_secret_was_read_once() {
    let dir = tempfile::tempdir().unwrap();
    let (secrets, source) = secrets(&dir, COUNT);
    let mut waits = 0;
    while let Err(fault) = secrets.check().await {
        assert!(Chain(&fault).to_string().contains("still in progress"), "{}", Chain(&fault));
        waits += 1;
        assert!(waits <= 6, "200 reads take 67 s");
    }
    assert_eq!((waits, source.take_reads().len()), (6, COUNT));
}

#[tokio::test(start_paused = true)]
async fn start_awaits_missing_values_but_limits_refresh_wait() {
    let dir = tempfile::tempdir().unwrap();
    let (secrets, source) = secrets(&dir, COUNT);
    secrets.before_start().await.unwrap();
    assert_eq!(source.take_reads().len(), COUNT);
    // Frequent starts continue the refresh, and do not begin it again.
    for _ in 0..34 {
        let began = Instant::now();
        secrets.before_start().await.unwrap();
        assert_eq!(began.elapsed(), REFRESH_TIMEOUT);
    }
    assert_eq!(source.take_reads().into_iter().collect::<BTreeSet<_>>().len(), COUNT);
}

#[tokio::test(start_paused = true)]
async fn one_check_refreshes_all_old_values_in_the_background() {
    let dir = tempfile::tempdir().unwrap();
    let (secrets, source) = secrets(&dir, COUNT);
    secrets.before_start().await.unwrap();
    source.take_reads();
    for expected in [0, COUNT] {
        let began = Instant::now();
        secrets.check().await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        sleep(MAX_AGE).await;
        assert_eq!(source.take_reads().len(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn reload_prioritises_new_secret_and_stops_old_reader() {
    let dir = tempfile::tempdir().unwrap();
    let (old, old_source) = secrets(&dir, 50);
    old.before_start().await.unwrap();
    old.before_start().await.unwrap();
    drop(old);
    old_source.take_reads();
    let (new, source) = secrets(&dir, 51);
    new.check().await.unwrap();
    assert_eq!(source.take_reads(), ["/050"]);
    sleep(MINUTE).await;
    assert!(old_source.take_reads().is_empty());
}

#[tokio::test(start_paused = true)]
async fn throttled_read_is_retried_at_once_and_a_refused_one_later() {
    let dir = tempfile::tempdir().unwrap();
    let (secrets, source) = secrets(&dir, 2);
    *source.faults.lock().unwrap() =
        vec![("/000", FaultKind::Throttled), ("/001", FaultKind::Permanent)];
    for _ in 0..2 {
        let fault = secrets.check().await.expect_err("one secret should be missing");
        assert_eq!(Chain(&fault).to_string(), "read ssm:/001: refused");
    }
    assert_eq!(source.take_reads(), ["/000", "/001", "/000"]);
    sleep(MINUTE).await;
    secrets.check().await.unwrap();
    assert_eq!(source.take_reads(), ["/001"]);
}

#[tokio::test(start_paused = true)]
async fn failed_read_uses_cache_unless_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (secrets, source) = secrets(&dir, 1);
    secrets.check().await.unwrap();
    fs::remove_file(&secrets.reader.cache.file).unwrap();
    secrets.check().await.unwrap();
    assert_eq!(source.take_reads().len(), 2);
    *source.faults.lock().unwrap() = vec![("/000", FaultKind::Transient); 2];
    secrets.before_start().await.unwrap();
    fs::remove_file(&secrets.reader.cache.file).unwrap();
    secrets.before_start().await.expect_err("the secret has no value");
}

#[tokio::test(start_paused = true)]
async fn background_refresh_does_not_starve_other_starts() {
    let dir = tempfile::tempdir().unwrap();
    let (many, source) = secrets(&dir, COUNT);
    let root = dir.path().join("run");
    let wanted = [("P".to_owned(), "ssm:/password".parse().unwrap())].into();
    let cache = SecretsFile { wanted, file: root.join("api.env"), root };
    let one = Secrets::with_cache(cache, source.clone(), &"api".parse().unwrap());
    many.before_start().await.unwrap();
    one.before_start().await.unwrap();
    sleep(MAX_AGE).await;
    many.check().await.unwrap();
    sleep(READ_TIME).await;
    source.take_reads();
    one.before_start().await.unwrap();
    assert!(source.take_reads().contains(&"/password".to_owned()));
}
