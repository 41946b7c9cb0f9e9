//! Turns command lines into the manifest's lists of arguments.

pub(super) type Words = Vec<String>;

pub(super) fn words(command: &str) -> Words {
    command.split_whitespace().map(str::to_owned).collect()
}

/// Keeps a shell only for a command that needs one.
pub(super) fn from_shell(command: &str) -> Words {
    let is_plain = |letter: char| letter.is_alphanumeric() || " -_./:=,@+".contains(letter);
    let assigns = command.split_whitespace().next().is_some_and(|first| first.contains('='));
    if command.chars().all(is_plain) && !assigns && !command.contains("..") && !command.starts_with("exec ") {
        return words(command);
    }
    let has_exec = command.replace("bundle exec", "").split(' ').any(|word| word == "exec");
    let is_single = !command.contains([';', '&', '|', '\n']) && !has_exec;
    let exec = if assigns { "exec env " } else { "exec " };
    vec!["sh".into(), "-c".into(), format!("{}{command}", if is_single { exec } else { "" })]
}
