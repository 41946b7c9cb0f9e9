//! Installing and starting the programs, on hosts and in CI.

mod github_action;
mod install_script;
mod new_hosts;
mod startup_errors;
mod userdata;
