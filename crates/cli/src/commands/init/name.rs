//! Chooses an application's name. A fleet identifies applications by name, so generic names such as
//! `app` are avoided.

use std::{
    hash::{BuildHasher as _, RandomState},
    path::Path,
};

/// The maximum length of each half of a two-part name, such as `REPOSITORY-FOLDER`.
const PART_LIMIT_BYTES: usize = 31;

/// Words from usual folder names and from project templates.
const GENERIC_WORDS: &str = "admin api app application apps backend bot build checkout client code config core \
    current dashboard demo deploy dev dist django docker docs example express flask frontend getting hello home html \
    js laravel main master my myapp myproject mysite nest new next nextjs node nodejs phoenix prod production project \
    public python rails react release repo root server service site source src srv staging started starter template \
    test tmp typescript ui v vite web webapp website work worker workspace world www \
    gettingstarted helloworld";

/// Derives a name from the project's folder, its repository or its `declared` name, or else adds a
/// random suffix. The folder is preferred, because the declared name is often still that of a
/// project template.
pub(super) fn derive(root: &Path, declared: Option<&str>) -> String {
    let folder = folder_name(root);
    if is_distinctive(&folder) {
        return folder;
    }
    let folder = if folder.is_empty() { "app" } else { &folder };
    let repository = root.ancestors().find(|path| path.join(".git").exists()).map(folder_name);
    if let Some(repository) = repository.filter(|name| is_distinctive(name)) {
        return format!("{repository:.PART_LIMIT_BYTES$}-{folder:.PART_LIMIT_BYTES$}");
    }
    // The suffix is random instead of a stable hash of the path, because every project in a
    // container is at /app.
    let random = RandomState::new().hash_one(root) & 0xff_ffff;
    declared
        .map(slug)
        .filter(|name| is_distinctive(name))
        .unwrap_or_else(|| format!("{folder:.PART_LIMIT_BYTES$}-{random:06x}"))
}

/// Lower-case words with single hyphens between them, which is also a valid name for an image.
pub(super) fn slug(text: &str) -> String {
    let words =
        text.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut slug = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    slug.truncate(model::ids::NAME_LIMIT_BYTES);
    slug.trim_end_matches('-').to_owned()
}

fn folder_name(path: &Path) -> String {
    slug(&path.file_name().unwrap_or_default().to_string_lossy())
}

fn is_distinctive(name: &str) -> bool {
    name.split(|letter: char| !letter.is_ascii_alphabetic())
        .any(|word| !word.is_empty() && !GENERIC_WORDS.split(' ').any(|generic| word == generic))
}
