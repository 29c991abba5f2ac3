//! Inheritance between files, for programs that save by replacing a file.
//!
//! The new file inherits the mark of the former one, as a resident mark, and the age of its
//! unprotected changes. A restore then finds the name's last upload, and endless saves cannot put
//! the next one off.
//!
//! A rename over a file surely replaces it. A new file under a name that was just vacated may be
//! unrelated, as with a reused temporary name, so it holds that legacy only while it has the name.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::backing::{Found, Place};
use crate::filesystem::Handle;
use crate::mark::{Mark, State, state_of};
use crate::rights::Rights;
use crate::upload::meta;
use crate::usage::Usage;
use crate::volume::Volume;

/// The attribute of an [`Unprotected`].
pub(crate) const NAME: &str = "trusted.enfilade.unprotected";

const FORMAT: u8 = 1;

/// A vacated name is remembered for this time, if it is among so many.
const VACANCY: Duration = Duration::from_secs(60);
const VACANCIES_MAX: usize = 10_000;

/// The changes of a resident file that the bucket lacks. It is ignored on any other file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unprotected {
    /// The time of the oldest write to this very file that the bucket lacks.
    own_ms: u64,
    /// The same for the former files of its name.
    inherited_ms: Option<u64>,
    /// Set if the mark is inherited: the rights of the file that had that content.
    pub(crate) former: Option<Rights>,
    /// Names that mark's version, because a crash can come between the two attributes.
    label: String,
    /// Whether the file loses what it has inherited when it is renamed.
    is_tied: bool,
}

impl Unprotected {
    pub(crate) const fn new(own_ms: u64) -> Self {
        Self {
            own_ms,
            inherited_ms: None,
            former: None,
            label: String::new(),
            is_tied: false,
        }
    }

    pub(crate) fn since_ms(&self) -> u64 {
        self.own_ms.min(self.inherited_ms.unwrap_or(u64::MAX))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(FORMAT, self)).expect("it has only text and numbers")
    }

    /// A file without the attribute counts as changed at its ctime.
    pub(crate) fn read(file: &Handle) -> io::Result<Self> {
        let stored = file.attribute(NAME.as_ref())?;
        let Some(mut stored) = stored.as_deref().and_then(Self::decode) else {
            return Ok(Self::new(file.stat()?.ctime.ms()));
        };
        if stored.former.is_some() {
            let label = Mark::read(file)?.map(|mark| meta::label(&mark.object));
            stored
                .former
                .take_if(|_| label.as_ref() != Some(&stored.label));
        }
        Ok(stored)
    }

    /// Writes it, and then the mark that it inherits.
    fn write_with(mut self, file: &Handle, mark: &Mark, rights: Rights) -> io::Result<()> {
        (self.former, self.label) = (Some(rights), meta::label(&mark.object));
        self.write(file)?;
        mark.with(State::Resident).write(file)
    }

    pub(crate) fn write(&self, file: &Handle) -> io::Result<()> {
        file.set_attribute(NAME.as_ref(), Some(&self.encode()))
    }
}

/// The state that a file leaves to the next one of its name.
pub(crate) struct Legacy {
    /// Its last upload, and the rights that belong to that.
    pub(crate) upload: Option<(Mark, Rights)>,
    pub(crate) since_ms: Option<u64>,
}

impl Legacy {
    /// `None` for anything but a regular file whose attributes can be read.
    pub(crate) fn of(found: &Found) -> Option<Self> {
        let file = found.meta.is_file().then_some(&found.file)?;
        let mark = Mark::read(file).ok()?;
        let is_resident = state_of(mark.as_ref(), &found.meta) == State::Resident;
        let unprotected = is_resident.then(|| Unprotected::read(file));
        let unprotected = unprotected.transpose().ok()?;
        let rights = || {
            let former = unprotected.as_ref().and_then(|it| it.former);
            former.or_else(|| Rights::read(file).ok())
        };
        Some(Self {
            upload: mark.and_then(|mark| Some((mark, rights()?))),
            since_ms: unprotected.as_ref().map(Unprotected::since_ms),
        })
    }
}

/// The legacies of the names that were vacated a moment ago.
#[derive(Default)]
pub(crate) struct Vacancies(Mutex<Vacated>);

#[derive(Default)]
struct Vacated {
    legacies: HashMap<Place, (Duration, Legacy)>,
    order: VecDeque<(Duration, Place)>,
}

impl Vacancies {
    pub(crate) fn leave(&self, place: &Place, legacy: Option<Legacy>, now: Duration) {
        let Vacated { legacies, order } = &mut *self.0.lock();
        let Some(legacy) = legacy else {
            legacies.remove(place);
            return;
        };
        if order.len() >= VACANCIES_MAX
            && let Some((left, oldest)) = order.pop_front()
            && legacies.get(&oldest).is_some_and(|(at, _)| *at == left)
        {
            legacies.remove(&oldest);
        }
        legacies.insert(place.clone(), (now, legacy));
        order.push_back((now, place.clone()));
    }

    pub(crate) fn take(&self, place: &Place, now: Duration) -> Option<Legacy> {
        let (left, legacy) = self.0.lock().legacies.remove(place)?;
        (now < left + VACANCY).then_some(legacy)
    }
}

impl Volume {
    /// Gives a resident file the legacy of its new name. An upload of its own stays its mark.
    pub(crate) fn inherit(&self, heir: &Found, legacy: Legacy, is_tied: bool) -> io::Result<()> {
        let active = self.files.get(heir.id);
        let file = &heir.file;
        let _open = active.state.lock();
        let mark = Mark::read(file)?;
        let meta = file.stat()?;
        if !meta.is_file() || state_of(mark.as_ref(), &meta) != State::Resident {
            return Ok(());
        }
        let mut unprotected = Unprotected::read(file)?;
        let is_own = mark.is_some() && unprotected.former.is_none();
        let upload = legacy.upload.filter(|_| !is_own);
        let ages = [unprotected.inherited_ms, legacy.since_ms];
        unprotected.inherited_ms = ages.into_iter().flatten().min();
        unprotected.is_tied = is_tied;
        self.pending.set_since(heir.id, unprotected.since_ms());
        match upload {
            Some((mark, rights)) => unprotected.write_with(file, &mark, rights),
            None => unprotected.write(file),
        }
    }

    /// Takes from a file what is tied to the name that it is about to leave.
    pub(crate) fn disinherit(&self, found: &Found) -> io::Result<()> {
        let active = self.files.get(found.id);
        let file = &found.file;
        let _open = active.state.lock();
        let mark = Mark::read(file)?;
        let unprotected = Unprotected::read(file)?;
        if !unprotected.is_tied || state_of(mark.as_ref(), &file.stat()?) != State::Resident {
            return Ok(());
        }
        if unprotected.former.is_some() {
            file.set_attribute(crate::mark::NAME.as_ref(), None)?;
        }
        self.pending.set_since(found.id, unprotected.own_ms);
        Unprotected::new(unprotected.own_ms).write(file)
    }

    /// Hands an upload, whose file was replaced meanwhile, to the file that has inherited its age.
    pub(crate) fn bequeath(
        &self,
        (place, since_ms): (&Place, u64),
        (mark, rights): (&Mark, Rights),
        begun_ms: u64,
    ) -> io::Result<()> {
        let heir = self.backing.at(place)?;
        let active = self.files.get(heir.id);
        let file = &heir.file;
        let _open = active.state.lock();
        let old = Mark::read(file)?;
        let mut unprotected = Unprotected::read(file)?;
        let is_resident = state_of(old.as_ref(), &file.stat()?) == State::Resident;
        let is_own = old.is_some() && unprotected.former.is_none();
        if !is_resident || is_own || unprotected.inherited_ms != Some(since_ms) {
            return Ok(());
        }
        Usage::keep_ctime(file);
        unprotected.inherited_ms = Some(begun_ms);
        self.pending.set_since(heir.id, unprotected.since_ms());
        unprotected.write_with(file, mark, rights)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_pinned() {
        let former = Some(Rights {
            user: 3,
            group: 4,
            mode: 5,
            digest: Some([6; 8]),
        });
        let unprotected = Unprotected {
            inherited_ms: Some(1),
            former,
            label: "a".to_owned(),
            is_tied: true,
            ..Unprotected::new(2)
        };
        let stored = unprotected.encode();
        assert_eq!(
            hex::encode(&stored),
            "0102010101030405010606060606060606016101"
        );
        assert_eq!(Unprotected::decode(&stored), Some(unprotected));
    }
}
