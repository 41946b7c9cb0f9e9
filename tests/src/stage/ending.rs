//! The end of a stage: its last checks, and the cleanup.

use std::fs;

use demo::{failure, fleet::SERVICE, reaper, releases};

use super::{RUNS, Stage};

impl Drop for Stage {
    fn drop(&mut self) {
        for agent in &self.fleet.agents {
            eprintln!("--- {} ---\n{}", agent.host, self.fleet.log_tail(&agent.host));
            let keeper = agent.state.join("services").join(SERVICE).join("keeper.log");
            eprintln!("--- its keeper ---\n{}", fs::read_to_string(keeper).unwrap_or_default());
        }
        // Agents first: they would start their keepers again. A stopped one ends by SIGKILL too.
        for number in 0..self.fleet.agents.len() {
            if self.fleet.agents[number].runs() {
                let _ = self.fleet.kill(number);
            }
        }
        reaper::kill_using_dir(self.dir.path());

        for file in fs::read_dir(self.dir.path()).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if file.extension().is_some_and(|extension| extension == RUNS) && releases::runs(&file) > 1 {
                failure::forbid_retry(format!("{} counts more than one migration", file.display()));
            }
        }
        let panics: Vec<_> =
            self.fleet.agents.iter().flat_map(|it| failure::panics(&it.log, &it.state)).collect();
        match std::thread::panicking() {
            // A second panic would abort, and leave the files behind.
            true => panics.iter().for_each(failure::forbid_retry),
            false => assert!(panics.is_empty(), "{}", panics.join("\n")),
        }
    }
}
