//! Runs docs/tutorial.md on hosts with a typical cloud image, and compares the output that it shows
//! with the real one.

use anyhow::{Result, ensure};

use crate::{
    https::{DOMAIN, Internet, leftovers},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const PAGE: &str = include_str!("../../../docs/tutorial.md");

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_and_shows_real_output() -> Result<()> {
    run_scenario(0, async |user: &mut Workstation| {
        for _ in 0..3 {
            user.boot_cloud_host().await?;
        }
        let _internet = Internet::start(user, 0).await?;
        assert_closed_ports_refused(user).await?;
        let mut output = Vec::new();
        let mut compared = 0;
        let mut missing_lines = Vec::new();
        for block in PAGE.split("```").skip(1).step_by(2) {
            if let Some(commands) = block.strip_prefix("sh\n") {
                let code = i32::from(commands.contains("# exits with 1"));
                // Drop `root@`, because the SSH aliases of these hosts log in as a user with sudo.
                output = user
                    .run_script(&commands.replace("root@", ""), code)
                    .await?
                    .lines()
                    .map(without_variables)
                    .collect();
            } else if let Some(documented) = block.strip_prefix("text\n") {
                for line in documented.lines().filter(|line| !["", "…"].contains(line)) {
                    // A line that ends with an ellipsis is shortened.
                    let start = without_variables(line.trim_end_matches('…'));
                    if !output.iter().any(|real| real.starts_with(&start)) {
                        missing_lines.push(line);
                    }
                    compared += 1;
                }
            }
        }
        ensure!(
            missing_lines.is_empty(),
            "the commands did not print:\n{}",
            missing_lines.join("\n")
        );
        ensure!(compared > 20, "only {compared} lines of output were found");
        let remaining = leftovers(user, 0)?;
        ensure!(remaining.is_empty(), "{remaining}");
        assert_contains(
            &user.shell(1, "ufw show added")?,
            &["limit 22/tcp", "from 10.77.1.1 to any port 8079,8080,8180"],
        )
    })
    .await
}

async fn assert_closed_ports_refused(user: &Workstation) -> Result<()> {
    let initial_snapshot = user.snapshot()?;
    let output = user
        .setup(&format!("h1 h2 h3 --service web --port 8080 --domain {DOMAIN} --install"), 5)
        .await?;
    ensure!(user.snapshot()? == initial_snapshot, "a host was changed");
    assert_contains(
        &output,
        &["ufw allow 80,443,7100/tcp", "from 10.77.1.1 to any port 8079,8080,8180", "--open-ports"],
    )
}

/// Drops words with a digit, such as times, ids and host names, and the units of durations and
/// sizes.
fn without_variables(line: &str) -> String {
    let is_unit = |word: &str| {
        ["ms", "s", "min", "B", "kB"].contains(&word.trim_end_matches([')', ',', ':', ';']))
    };
    let words =
        line.split_whitespace().filter(|word| !word.contains(char::is_numeric) && !is_unit(word));
    words.collect::<Vec<_>>().join(" ")
}
