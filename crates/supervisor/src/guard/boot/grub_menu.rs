//! Parses the `grub.cfg` that NixOS writes: its entries, and the settings that decide what boots
//! next.

use super::Entry;

#[derive(Debug, Default)]
pub(super) struct Menu {
    /// The entries that boot a system.
    pub(super) entries: Vec<Entry>,
    /// The index and title of the first such entry outside the submenus, which NixOS means to be
    /// the default.
    first: Option<(usize, String)>,
    has_generations: bool,
    has_password: bool,
    /// The values of `set default` and `set timeout` that apply when no one-time entry is
    /// selected.
    default: Option<String>,
    timeout: Option<String>,
}

/// An open block of the file.
struct Block {
    /// This block's component in the ids of the entries within it. `None` if it is neither an
    /// entry nor a submenu.
    name: Option<String>,
    /// The number of entries and submenus in it so far.
    children: usize,
}

impl Menu {
    pub(super) fn parse(text: &str) -> Self {
        let mut menu = Self::default();
        let mut entry = Entry::default();
        let mut blocks = vec![Block { name: None, children: 0 }];
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
            let (command, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            let mut words = rest.split_whitespace();
            match command {
                "menuentry" | "submenu" if line.ends_with('{') => {
                    open_entry(&mut blocks, rest.trim_start());
                }
                _ if line.ends_with('{') => blocks.push(Block { name: None, children: 0 }),
                "set" if blocks.len() == 1 => menu.set(rest.trim_start()),
                "linux" | "multiboot" | "module" => {
                    entry.files.extend(words.next().map(String::from));
                    entry.read_parameters(words);
                }
                "initrd" | "devicetree" => entry.files.extend(words.map(String::from)),
                "}" if blocks.len() > 1 => {
                    menu.add(std::mem::take(&mut entry), &blocks);
                    blocks.pop();
                }
                _ => (),
            }
        }
        menu
    }

    /// The last assignment counts, because NixOS writes the branch for a one-time entry first.
    fn set(&mut self, assignment: &str) {
        let Some((name, value)) = assignment.split_once('=') else { return };
        let value = value.trim_matches(['"', '\'']).to_owned();
        match name {
            "default" if !value.contains("next_entry") => self.default = Some(value),
            "timeout" => self.timeout = Some(value),
            "superusers" => self.has_password = true,
            _ => (),
        }
    }

    fn add(&mut self, mut entry: Entry, blocks: &[Block]) {
        if entry.init.is_none() {
            return;
        }
        entry.id =
            blocks.iter().filter_map(|block| block.name.as_deref()).collect::<Vec<_>>().join(">");
        match blocks {
            [root, _] if self.first.is_none() => {
                self.first = Some((root.children.saturating_sub(1), entry.id.clone()));
            }
            [_, _] => (),
            _ => self.has_generations = true,
        }
        self.entries.push(entry);
    }

    /// Describes the setting that rules out an unattended trial boot with a fallback. `None` if
    /// there is no such setting, or if the menu has no NixOS entry.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        let (index, title) = self.first.as_ref()?;
        let default = self.default.as_deref().unwrap_or("0");
        if default.contains("saved") {
            Some(
                "GRUB saves each booted entry as its default, even one that panics; remove boot.loader.grub.default",
            )
        } else if default != index.to_string() && default != title {
            Some(
                "GRUB's default entry is not the current NixOS system; correct boot.loader.grub.default",
            )
        } else if self.has_password {
            Some(
                "GRUB has a password, which the trial's entry would ask for; remove boot.loader.grub.users",
            )
        } else if !self.has_generations {
            Some(
                "GRUB's menu lists no generations; raise boot.loader.grub.configurationLimit above 0, with lib.mkForce if necessary",
            )
        } else if self.timeout.as_deref() == Some("-1") {
            Some("GRUB waits for a key at each boot; set boot.loader.timeout to a number")
        } else {
            None
        }
    }
}

/// Opens the block of an entry or submenu. It is identified by title, because a user's conditional
/// entries shift the indexes. Inside a submenu, GRUB cannot select a title that contains `>`, so
/// the index is used for those. That is reliable, because NixOS writes all entries of its submenus.
fn open_entry(blocks: &mut Vec<Block>, arguments: &str) {
    let is_in_submenu = blocks.len() > 1;
    let Some(parent) = blocks.last_mut() else { return };
    let name = title(arguments).map(|title| match title.contains('>') && is_in_submenu {
        true => parent.children.to_string(),
        false => title.replace('>', ">>"),
    });
    parent.children += 1;
    blocks.push(Block { name, children: 0 });
}

fn title(arguments: &str) -> Option<&str> {
    match arguments.chars().next()? {
        quote @ ('"' | '\'') => arguments.split(quote).nth(1),
        _ => arguments.split_whitespace().next(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYSTEM: &str = "menuentry \"NixOS\" {\nlinux /k init=/old/init\n}\n";

    #[test]
    fn entry_id_joins_submenu_titles() {
        let entries = Menu::parse(
            r#"function savedefault {
                 saved_entry="${chosen}"
               }
               menuentry 'a > b' --unrestricted {
                 linux ($drive1)//kernels/old init=/nix/store/old/init
               }
               menuentry Reboot { reboot }
               # submenu "Disabled" {
               submenu "NixOS - Profile 'deployinator'" --class submenu {
               menuentry "NixOS - Configuration 1 (26.05)" --class nixos {
                 linux ($drive2)/store/new/bzImage rdinit=/x init=/nix/store/new/init panic=1
                 initrd /initrd /secrets
               }
               }"#,
        )
        .entries;
        let ids: Vec<_> = entries.iter().map(|entry| &entry.id).collect();
        assert_eq!(
            ids,
            ["a >> b", "NixOS - Profile 'deployinator'>NixOS - Configuration 1 (26.05)"]
        );
        assert_eq!(entries[1].files, ["($drive2)/store/new/bzImage", "/initrd", "/secrets"]);
        assert!(entries[1].boots("/nix/store/new".as_ref()));
    }

    #[test]
    fn title_with_the_separator_is_selected_by_its_index() {
        let text = format!(
            "submenu \"Profile\" {{\n{SYSTEM}submenu \"> Configuration 1\" {{\n{SYSTEM}}}\n}}"
        );
        assert_eq!(Menu::parse(&text).entries[1].id, "Profile>1>NixOS");
    }

    #[test]
    fn options_that_prevent_trial_boot_are_reported() {
        let generations = format!("submenu \"All\" {{\n{SYSTEM}}}");
        let other = "menuentry \"Windows\" {\n}";
        for (settings, submenus, expected) in [
            ("set default=0\nset timeout=5", &*generations, None),
            ("set default=\"NixOS\"", &generations, None),
            (&format!("set default=1\n{other}"), &generations, None),
            (
                "set default=\"${saved_entry}\"",
                &generations,
                Some("remove boot.loader.grub.default"),
            ),
            ("set default=1", &generations, Some("correct boot.loader.grub.default")),
            (other, &generations, Some("correct boot.loader.grub.default")),
            ("set superusers=\"root\"", &generations, Some("boot.loader.grub.users")),
            ("", "submenu \"All\" {\ntrue\n}", Some("configurationLimit")),
            ("set timeout=-1", &generations, Some("boot.loader.timeout")),
        ] {
            let text = format!(
                "set default=\"${{next_entry}}\"\nset timeout=1\n{settings}\n{SYSTEM}{submenus}"
            );
            let found = Menu::parse(&text).obstacle();
            assert_eq!(found.is_some(), expected.is_some(), "{settings}: {found:?}");
            assert!(
                found.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{settings}: {found:?}"
            );
        }
    }
}
