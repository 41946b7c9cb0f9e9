//! Turns command lines into the manifest's lists of arguments.

pub(super) type Argv = Vec<String>;

pub(super) fn argv(command: &str) -> Argv {
    command.split_whitespace().map(str::to_owned).collect()
}

/// Converts a shell command to arguments. Wraps it in `sh -c` only if it uses shell syntax.
pub(super) fn from_shell(command: &str) -> Argv {
    let is_plain = |letter: char| letter.is_alphanumeric() || " -_./:=,@+".contains(letter);
    let assigns = command.split_whitespace().next().is_some_and(|first| first.contains('='));
    if command.chars().all(is_plain)
        && !assigns
        && !command.contains("..")
        && !command.starts_with("exec ")
    {
        return argv(command);
    }
    let has_exec = command.replace("bundle exec", "").split(' ').any(|word| word == "exec");
    let is_single = !command.contains([';', '&', '|', '\n']) && !has_exec;
    let exec = if assigns { "exec env " } else { "exec " };
    vec!["sh".into(), "-c".into(), format!("{}{command}", if is_single { exec } else { "" })]
}
