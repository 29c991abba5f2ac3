//! The commands `history` and `recover`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};

use super::{Address, Count, Event, Session};
use crate::names;

impl Session<'_> {
    /// The path below the root of a name in a request.
    pub(super) fn path(&self, (node, rest): Address) -> Result<PathBuf> {
        let mut path = self.volume.backing.path_of(self.folder(node)?)?;
        path.extend(Path::new(&rest.unwrap_or_default()));
        let bytes = path.as_os_str().as_encoded_bytes();
        match bytes.is_empty() {
            true => Ok(path),
            false => names::path_of_bytes(bytes).map_err(|it| anyhow!("cannot use {path:?}: {it}")),
        }
    }

    pub(super) fn history(&self, path: &Path) -> Result<()> {
        let mut notes = Vec::new();
        let states = self.volume.history(path, &mut notes);
        let states = states.with_context(|| format!("cannot read the history of {path:?}"))?;
        let mut report = self.report.lock();
        (report.states, report.notes) = (Some(states), notes);
        Ok(())
    }

    pub(super) fn recover(&self, path: &Path, at_ms: u64, to: &Path) -> Result<()> {
        let recovered = self.volume.recover(path, at_ms, to);
        let recovered = recovered.with_context(|| format!("cannot recover {path:?}"))?;
        let lacks = recovered.shortfalls;
        for (paths, cause) in [
            (
                lacks.never_uploaded,
                "it had not been uploaded at that time; try a later one",
            ),
            (recovered.expired, "the bucket no longer has its version"),
        ] {
            for path in paths {
                self.count("failed", 0);
                self.send(Event::Problem(path.to_string_lossy().into(), cause.into()))?;
            }
        }
        let mut report = self.report.lock();
        for (label, paths) in [
            ("older content", lacks.outdated),
            ("closed to others", lacks.closed),
        ] {
            let notes = paths.iter().map(|it| format!("{label}: {}", it.display()));
            report.notes.extend(notes);
        }
        report.notes.extend(lacks.warnings);
        let files = recovered.files;
        let bytes = recovered.bytes;
        (report.files).insert("recovered".to_owned(), Count { files, bytes });
        report.recovered_ms = Some(recovered.time_ms);
        Ok(())
    }
}
