//! Runs the CLI binary against scripted agents. All tests share one test binary, to save link time.

mod archives;
mod arguments;
mod channel;
mod closed_pipes;
mod databases;
mod elections;
mod failed_queries;
mod fleets;
mod follow;
mod gates;
mod hosts;
mod init;
mod input;
mod jobs;
mod json;
mod logs;
mod new_keys;
mod operating;
mod policy;
mod pushes;
mod rollback;
mod screens;
mod status;
mod support;
mod system;
mod waiting;
