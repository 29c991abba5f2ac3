//! Walks the boxes of MP4, MOV and HEIF files without reading their contents.

use std::io;
use std::ops::Range;

use re_mp4::ReadBox;

use super::reader::{Reader, damaged};

/// The position of one box, which QuickTime calls an atom.
#[derive(Clone)]
pub(super) struct Atom {
    pub(super) name: [u8; 4],
    /// The contents as the header declares them. They may reach past the end of a truncated file.
    pub(super) body: Range<u64>,
}

impl Atom {
    /// Reads the header at the start of `rest` and moves `rest` past the box.
    pub(super) fn next(file: &mut Reader, rest: &mut Range<u64>) -> io::Result<Option<Self>> {
        let start = rest.start;
        // QuickTime ends some lists with four zero bytes.
        if rest.end.saturating_sub(start) < 8 {
            return Ok(None);
        }
        let (header, length) = match u32::from_be_bytes(file.array(start)?) {
            0 => (8, rest.end - start),
            1 => (16, u64::from_be_bytes(file.array(start + 8)?)),
            length => (8, u64::from(length)),
        };
        let end = start.checked_add(length).filter(|_| length >= header);
        let end = end.ok_or_else(|| damaged(format!("the box at byte {start} is invalid")))?;
        rest.start = end;
        Ok(Some(Self {
            name: file.array(start + 4)?,
            body: start + header..end,
        }))
    }

    /// Finds the first child with the given name.
    pub(super) fn child(&self, file: &mut Reader, name: &[u8; 4]) -> io::Result<Option<Self>> {
        let mut rest = self.body.clone();
        while let Some(child) = Self::next(file, &mut rest)? {
            if child.name == *name {
                return Ok(Some(child));
            }
        }
        Ok(None)
    }

    /// Finds a child that the format requires.
    pub(super) fn required(&self, file: &mut Reader, name: &[u8; 4]) -> io::Result<Self> {
        self.child(file, name)?.ok_or_else(|| {
            let (parent, name) = (self.name.escape_ascii(), name.escape_ascii());
            damaged(format!("its {parent} box has no {name} box"))
        })
    }

    /// Decodes the contents.
    pub(super) fn parse<T>(&self, file: &mut Reader) -> io::Result<T>
    where
        T: for<'a> ReadBox<&'a mut Reader>,
    {
        file.require(self.body.end)?;
        let length = self.body.end - self.body.start + 8;
        T::read_box(file.at(self.body.start)?, length).map_err(|error| {
            let name = self.name.escape_ascii();
            damaged(format!("its {name} box is invalid: {error}"))
        })
    }
}
