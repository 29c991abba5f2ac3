//! Versions that cannot be replicated, because both sites have written their key.
//!
//! Replication drops a version once the other site has a later one of its key, and a follower would
//! wait for it for ever. Its file is therefore recalled, and uploaded as a new version.

use std::io;

use anyhow::{Result, ensure};
use rustix::fs::OFlags;

use crate::backing::Place;
use crate::filesystem::{FileId, Handle};
use crate::mark::{Mark, State};
use crate::upload::Busy;
use crate::usage::Usage;
use crate::volume::Volume;

/// Present on the stub of such a version.
pub(crate) const NAME: &str = "trusted.enfilade.stranded";

pub(crate) fn set(stub: &Handle) -> io::Result<()> {
    stub.set_attribute(NAME.as_ref(), Some(b""))
}

pub(crate) fn is_set(file: &Handle) -> bool {
    matches!(file.attribute(NAME.as_ref()), Ok(Some(_)))
}

/// Makes a file resident, without the hash by which an upload would keep its version.
pub(crate) fn release(file: &Handle, mut mark: Mark) -> io::Result<()> {
    (mark.state, mark.object.hash) = (State::Resident, None);
    mark.write(file)?;
    file.set_attribute(NAME.as_ref(), None)
}

impl Volume {
    /// Uploads a file as a new version, for one that replication has dropped on the way from here.
    pub(crate) fn renew(&self, id: FileId, place: &Place) -> Result<()> {
        self.check_attached()?;
        self.recall(id)?;
        let active = self.files.get(id);
        let transition = active.transition.lock();
        let file = self.backing.open(id, OFlags::PATH)?;
        let open = active.state.lock();
        ensure!(Mark::of_stub(&file)?.is_none(), Busy);
        if let Some(mark) = Mark::read(&file)? {
            Usage::keep_ctime(&file);
            release(&file, mark)?;
            (self.pending).add(id, Some(place.clone()), self.clock.now_ms());
        }
        drop((open, transition));
        self.upload(id, Some(place))
    }
}
