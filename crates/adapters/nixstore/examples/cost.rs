//! Measures the overhead of staging over plain Nix, with 200 MB in 4 paths. Run it on an idle
//! machine: `cargo run --release -p nixstore --example cost`.

#[path = "../tests/real/test_nix.rs"]
#[allow(dead_code)]
mod test_nix;
#[path = "../tests/real/world.rs"]
#[allow(dead_code)]
mod world;

use std::time::{Duration, Instant};

use ports::{ReleaseStore as _, store::Progress};

use test_nix::{Recipe, TestNix};

const ROUNDS: usize = 5;

#[tokio::main]
async fn main() {
    let nix = TestNix::new();
    let store = world::store(&nix);
    let mut needs = None;
    for _ in 0..4 {
        needs = Some(nix.build(&Recipe { pad: 50, needs, ..Recipe::default() }));
    }
    let path = needs.expect("at least one path should be built");
    nix.sign(&path, "cache-1");
    nix.publish(&path);
    nix.collect_garbage();
    let release = store.resolve(&path).await.expect("resolve");
    let cache = nix.cache();
    let key = nix.key.clone();
    let mut bare = Vec::new();
    let mut staged = Vec::new();
    let mut verified = Vec::new();
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let caches = ["--option", "substituters", &cache, "--option", "trusted-public-keys", &key];
        nix.run("nix-store", &[&["--realise", path.as_str()][..], &caches[..]].concat());
        bare.push(began.elapsed());
        nix.collect_garbage();
        let began = Instant::now();
        store.stage(&release, &Progress::ignored()).await.expect("stage");
        staged.push(began.elapsed());
        let began = Instant::now();
        store.verify(&release.id).await.expect("verify");
        verified.push(began.elapsed());
        std::fs::remove_file(nix.path("state/nix/roots").join(release.id.as_str()))
            .expect("remove GC root");
        nix.collect_garbage();
    }
    let median = |mut times: Vec<Duration>| {
        times.sort();
        times[ROUNDS / 2].as_secs_f64()
    };
    let bare = median(bare);
    let staged = median(staged);
    let verified = median(verified);
    println!(
        "nix-store --realise {bare:.2} s, staged {staged:.2} s ({:.2}), verified {verified:.2} s",
        staged / bare
    );
}
