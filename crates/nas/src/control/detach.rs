//! Makes the backing folder a plain folder again.

use std::fs;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Context as _, Result, ensure};
use rustix::mount::UnmountFlags;

use super::commands::is;
use super::tree::Target;
use super::{Paths, Session};
use crate::backing::{Attributes, STATE};
use crate::fuse::mounting::set_immutable;
use crate::mark::{self, State};
use crate::volume::FENCED;
use crate::{heirs, stranded, usage};

impl Session<'_> {
    /// Recalls everything, unmounts, and only then removes what makes the folder a volume.
    pub(super) fn detach(&self, paths: &Paths, is_unmounted: &mut bool) -> Result<()> {
        let volume = self.volume;
        ensure!(
            !volume.is_detaching.swap(true, SeqCst),
            "the volume is being detached already"
        );
        let _no_imports = volume.importer.turn.lock();
        let unmounted = self.recall_all().and_then(|()| {
            let unmounted = rustix::mount::unmount(&paths.mount_point, UnmountFlags::empty());
            unmounted.context("cannot unmount: stop the volume's exporters and leave its folders")
        });
        *is_unmounted = unmounted.is_ok();
        unmounted.inspect_err(|_| volume.is_detaching.store(false, SeqCst))?;
        // A rename can have hidden a stub from the first walk.
        let _frozen = volume.namespace.write();
        self.recall_all()?;
        self.leave(paths)
    }

    fn recall_all(&self) -> Result<()> {
        let backing = &self.volume.backing;
        let (mut needed, mut seen) = (0, std::collections::HashSet::new());
        backing.walk_files(&mut |entry| {
            if entry.found.meta.links == 1 || seen.insert(entry.found.id) {
                let is_lost = self.volume.is_fenced() && is(&entry, State::Migrated);
                ensure!(!is_lost, "cannot recall {:?}: {FENCED}", entry.path);
                needed += self.needed(&entry)?;
            }
            Ok(())
        })?;
        let available = backing.filesystem.capacity()?.available;
        ensure!(
            needed == 0 || needed < available,
            "cannot detach: the stubs need {} MiB, and {} MiB are free. Grow the file system, or \
             copy the files out of the mount",
            needed.div_ceil(1 << 20),
            available >> 20
        );
        let failures = self.recall(&Target::Tree(backing.root.id))?;
        ensure!(
            failures == 0,
            "cannot detach: {failures} files were not recalled. Fix or delete them first"
        );
        Ok(())
    }

    /// The marker is written first, while the volume still may.
    fn release_bucket(&self) -> Result<()> {
        let cluster = &self.volume.cluster;
        let marker = cluster.marker()?.filter(|it| it.volume == cluster.volume);
        marker.map(|it| cluster.end_volume(&it)).transpose()?;
        cluster.detach()
    }

    fn leave(&self, paths: &Paths) -> Result<()> {
        let (volume, backing) = (self.volume, &self.volume.backing);
        let root = &backing.root;
        backing.walk(root.id, &mut |entry| {
            let (active, file) = (volume.files.get(entry.found.id), &entry.found.file);
            let _transition = active.transition.lock();
            if entry.found.meta.is_file() {
                ensure!(
                    mark::Mark::of_stub(file)?.is_none(),
                    "{:?} is still a stub: mount the volume, and repeat the command",
                    entry.path
                );
                self.count("resident", entry.found.meta.size);
            }
            [
                mark::NAME,
                mark::PIN,
                heirs::NAME,
                usage::NAME,
                stranded::NAME,
            ]
            .iter()
            .try_for_each(|name| file.set_attribute(name.as_ref(), None))?;
            Ok(())
        })?;
        let mut visible = Attributes::read(backing.holder(root.id, &root.file))?;
        visible.take(mark::PIN);
        visible.mtime = root.file.stat()?.mtime;
        backing.filesystem.sync()?;
        // The workers find nothing under the old name, so they cannot create files there again.
        let state = paths.backing.join(STATE);
        let config = &volume.config;
        let removed = paths.backing.join(format!("{STATE}-{}", config.id));
        fs::rename(state, &removed)?;
        fs::remove_dir_all(removed)?;
        visible.write(&root.file)?;
        root.file.sync()?;
        let _ = set_immutable(&paths.mount_point, false);
        let next = match self.release_bucket() {
            Ok(()) => format!(
                "Revoke its key with `enfilade user remove {}`.",
                config.user
            ),
            Err(error) => format!(
                "The cluster was not told ({error:#}): run `enfilade nas forget {} --force` unless \
                 another server has the volume.",
                config.bucket
            ),
        };
        let note = format!(
            "{} is a plain folder, and the objects stay in the bucket. {next}",
            paths.backing.display()
        );
        self.report.lock().notes.push(note);
        Ok(())
    }
}
