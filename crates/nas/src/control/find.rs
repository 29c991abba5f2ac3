//! Search, with the present paths of the files in place of their keys.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use anyhow::Result;
use serde_json::Value;

use super::tree::Target;
use super::{Event, Session};
use crate::mark::Mark;
use crate::walk::Visit;

type Content = (String, String);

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
                let etag = object["etag"].as_str().unwrap_or_default();
                let mut holders = Vec::new();
                for (_, tag, _) in volume.ledger.of_key(key)?.0 {
                    holders.extend(volume.holders(key, &tag)?);
                }
                holders.retain(|(_, mark)| mark.object.etag == etag);
                let there = volume.locate(key).map(|(_, found)| found.id);
                // A follower's ledger does not know the files of a version.
                if volume.follower.is_active() || holders.iter().any(|it| Some(it.0.id) != there) {
                    moved.insert((key.to_owned(), etag.to_owned()), object.clone());
                } else if !holders.is_empty() && PathBuf::from(key).starts_with(&top) {
                    self.emit(key.into(), object.clone())?;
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

    /// Finds renamed files by a walk. The matches are given by their key and their ETag.
    fn emit_moved(&self, target: &Target, moved: &mut HashMap<Content, Value>) -> Result<()> {
        if !moved.is_empty() {
            let mut linked = HashSet::new();
            self.visit(target, &mut |Visit { found, path, .. }| {
                let mark = Mark::read(&found.file).ok().flatten();
                match mark.and_then(|it| moved.get(&(it.object.key, it.object.etag))) {
                    Some(object) if linked.insert(found.id) => self.emit(path, object.clone()),
                    _ => Ok(()),
                }
            })?;
        }
        moved.clear();
        Ok(())
    }
}
