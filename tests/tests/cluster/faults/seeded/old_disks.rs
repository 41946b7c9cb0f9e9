//! A leader, a voter or a learner returns with an earlier copy of its disk.

use anyhow::Result;
use tests::{Rng, Visitors, poll_until, seeded, wait_for_output};

use crate::recovery::small_fleets::fixture::Site;

#[derive(Clone, Copy, PartialEq)]
enum Member {
    Leader,
    Voter,
    Learner,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn restored_leader_catches_up() -> Result<()> {
    seeded("restored_leader_catches_up", 1..=1, |rng| restore(rng, Member::Leader)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_voter_catches_up() -> Result<()> {
    seeded("restored_voter_catches_up", 1..=1, |rng| restore(rng, Member::Voter)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn restored_learner_catches_up() -> Result<()> {
    seeded("restored_learner_catches_up", 1..=1, |rng| restore(rng, Member::Learner)).await
}

async fn restore(mut rng: Rng, member: Member) -> Result<()> {
    let hosts = if member == Member::Learner { 2 } else { 3 };
    let mut site = Site::start(hosts).await?;
    let leader = site.fixture.leader().await?;
    let victim = if member == Member::Leader { leader } else { (leader + 1) % hosts };

    site.fixture.copy_disk(victim)?;
    for _ in 0..rng.number(1..=2) {
        if rng.once_in(2) { site.deploy().await? } else { site.rotate_secret().await? }
    }
    let has_same_leader = site.fixture.leader().await? == leader;
    site.power_off(victim)?;
    poll_until("the others commit", async || site.run("thaw").await.ok()).await?;
    site.fixture.restore_disk(victim)?;
    site.power_on(victim)?;

    if member != Member::Leader && has_same_leader && site.fixture.leader().await? == leader {
        wait_for_output(&site.fixture, "events", "its log went back").await?;
    }
    // A member reads its assignment from its own replica, so it needs the whole log for these.
    site.follow_hints().await?;
    site.deploy().await?;
    site.fixture.judge(Visitors::Served).await?;

    if member != Member::Learner {
        site.power_off(site.fixture.other_than(&[leader, victim])?)?;
        poll_until("two voters commit", async || site.run("thaw").await.ok()).await?;
        site.fixture.judge(Visitors::Served).await?;
    }
    Ok(())
}
