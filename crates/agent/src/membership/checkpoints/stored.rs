//! The format of `checkpoints.json`. A release's definition lists all its services, so a copy in
//! each service's checkpoint would make the file quadratic.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    Release, ReleaseId,
    definition::Definition,
    fleet::{Checkpoints, since},
};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    #[serde(flatten)]
    checkpoints: Checkpoints,
    /// The definitions that the releases in `checkpoints` omit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    definitions: BTreeMap<ReleaseId, Arc<Definition>>,
}

impl Stored {
    pub(super) fn pack(mut checkpoints: Checkpoints) -> Self {
        let mut definitions = BTreeMap::new();
        // Below this level, the host can go back to an agent that does not read `definitions`.
        if checkpoints.level < since::SHARED_DEFINITIONS {
            return Self { checkpoints, definitions };
        }

        for release in releases(&mut checkpoints) {
            definitions.extend(release.definition.clone().map(|it| (release.id.clone(), it)));
        }
        // An older agent may have recorded the same release without its definition.
        for release in releases(&mut checkpoints).filter(|it| it.definition.is_none()) {
            definitions.remove(&release.id);
        }
        for release in releases(&mut checkpoints) {
            release.definition.take_if(|own| definitions.get(&release.id) == Some(own));
        }
        Self { checkpoints, definitions }
    }

    pub(super) fn unpack(mut self) -> Checkpoints {
        for release in releases(&mut self.checkpoints).filter(|it| it.definition.is_none()) {
            release.definition = self.definitions.get(&release.id).cloned();
        }
        self.checkpoints
    }
}

fn releases(checkpoints: &mut Checkpoints) -> impl Iterator<Item = &mut Release> {
    let summaries = checkpoints.services.values_mut().map(|saved| &mut saved.summary);
    summaries.flat_map(|summary| summary.completed.iter_mut().chain(&mut summary.targets))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The checkpoints after a joint push.
    fn joint(services: usize, level: u32) -> Checkpoints {
        let names = (0..services).map(|number| format!("s{number:02}"));
        let defined: Value =
            names.clone().map(|name| json!({"name": name, "line": 1, "keys": {}})).collect();
        let release = json!({"id": "a", "source": "/a", "migrates": false, "definition": {"services": defined}});
        let saved = json!({"summary": {"completed": [release], "targets": [release]}});
        let services: Value = names.map(|name| (name, saved.clone())).collect();
        serde_json::from_value(json!({"services": services, "level": level})).unwrap()
    }

    /// Returns the file, and checks that it loses nothing.
    fn save(checkpoints: &Checkpoints) -> String {
        let file = serde_json::to_string(&Stored::pack(checkpoints.clone())).unwrap();
        assert_eq!(serde_json::from_str::<Stored>(&file).unwrap().unpack(), *checkpoints);
        file
    }

    #[test]
    fn file_grows_linearly() {
        let size = |services| save(&joint(services, since::SHARED_DEFINITIONS)).len();
        assert!(size(20) <= 10 * size(2));
    }

    #[test]
    fn old_format_is_kept_while_a_downgrade_is_possible() {
        let checkpoints = joint(2, since::ADOPTION);
        assert_eq!(save(&checkpoints), serde_json::to_string(&checkpoints).unwrap());
    }

    #[test]
    fn different_records_of_one_release_are_kept() {
        for definition in [None, Some(Arc::default())] {
            let mut checkpoints = joint(2, since::SHARED_DEFINITIONS);
            releases(&mut checkpoints).next().unwrap().definition = definition;
            save(&checkpoints);
        }
    }
}
