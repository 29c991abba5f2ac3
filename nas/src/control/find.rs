//! Search, with the present paths of the files in place of their keys.

use std::collections::HashMap;
use std::path::PathBuf;

use anyhow::Result;
use serde_json::Value;

use super::tree::Target;
use super::{Event, Session};
use crate::filesystem::FileId;

/// The matches that wait together for one walk.
const MOVED_MAX: usize = 100_000;

impl Session<'_> {
    pub(super) fn find(&self, target: &Target, expression: &str) -> Result<()> {
        let (volume, backing) = (self.volume, &self.volume.backing);
        let top = match target {
            Target::Tree(top) => backing.path_of(*top)?,
            Target::Entry(place) => backing.path_of(place.folder)?.join(&place.name),
        };
        let (mut after, mut moved) = (Value::Null, HashMap::new());
        loop {
            let mut page = volume.cluster.search(expression, &after)?;
            for object in page["objects"].as_array().into_iter().flatten() {
                let key = object["key"].as_str().unwrap_or_default();
                let mut holders = Vec::new();
                for (_, tag, _) in volume.ledger.of_key(key)?.0 {
                    holders.extend(volume.holders(key, &tag)?);
                }
                for (found, _) in holders
                    .iter()
                    .filter(|it| object["etag"] == it.1.object.etag)
                {
                    match volume
                        .locate(key)
                        .is_some_and(|(_, there)| there.id == found.id)
                    {
                        true if PathBuf::from(key).starts_with(&top) => {
                            self.emit(key.into(), object.clone())?
                        }
                        true => {}
                        false => drop(moved.insert(found.id, object.clone())),
                    }
                }
            }
            after = page["next"].take();
            if after.is_null() || moved.len() >= MOVED_MAX {
                self.emit_moved(target, &mut moved)?;
            }
            if after.is_null() {
                return Ok(());
            }
        }
    }

    fn emit(&self, path: PathBuf, object: Value) -> Result<()> {
        self.count("found", object["size"].as_u64().unwrap_or_default());
        self.send(Event::Match(path.into(), object))
    }

    /// Finds renamed files by a walk.
    fn emit_moved(&self, target: &Target, moved: &mut HashMap<FileId, Value>) -> Result<()> {
        if !moved.is_empty() {
            self.visit(target, &mut |entry| match moved.remove(&entry.found.id) {
                Some(object) => self.emit(entry.path, object),
                None => Ok(()),
            })?;
        }
        moved.clear();
        Ok(())
    }
}
