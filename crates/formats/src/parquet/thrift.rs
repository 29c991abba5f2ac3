//! Hides a private field of some writers from the parquet crate.
//!
//! Dremio stored a list as field 15 of a column's metadata before Parquet gave that number to an
//! integer. Other readers skip a field of the wrong type, but the crate reads it as an integer.

/// The fields that lead from the file's metadata to that of a column.
const PATH: [i64; 3] = [4, 1, 3];
const FIELD: i64 = 15;

/// Types of Thrift's compact protocol.
const LIST: u8 = 9;
const STRUCT: u8 = 12;

const DEPTH_MAX: usize = 32;

/// Gives each such field an unassigned number. Damage is left for the decoder to report.
pub(super) fn hide_private_fields(footer: &mut [u8]) {
    Cursor { footer, at: 0 }.skip(STRUCT, Some(&PATH), 0);
}

struct Cursor<'a> {
    footer: &'a mut [u8],
    at: usize,
}

impl Cursor<'_> {
    fn byte(&mut self) -> Option<u8> {
        let byte = *self.footer.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// Skips a value. `path` is the rest of the way to a column, if it leads through the value.
    fn skip(&mut self, kind: u8, path: Option<&[i64]>, depth: usize) -> Option<()> {
        let len = match kind {
            _ if depth > DEPTH_MAX => return None,
            1..=3 => 1,
            4..=6 => self.number().map(|_| 0)?,
            7 => 8,
            8 => usize::try_from(self.number()?).ok()?,
            LIST => {
                let head = self.byte()?;
                let short = Some(u64::from(head >> 4)).filter(|count| *count < 15);
                let count = short.or_else(|| self.number())?;
                return (0..count).try_for_each(|_| self.skip(head & 15, path, depth + 1));
            }
            STRUCT => return self.fields(path, depth + 1),
            _ => return None,
        };
        self.at = (self.at.checked_add(len)).filter(|end| *end <= self.footer.len())?;
        Some(())
    }

    fn fields(&mut self, path: Option<&[i64]>, depth: usize) -> Option<()> {
        let mut id = 0_i64;
        loop {
            let head = self.byte()?;
            let (step, kind) = (head >> 4, head & 15);
            id = match step {
                _ if head == 0 => return Some(()),
                0 => (self.number()? / 2).cast_signed(),
                _ => id.saturating_add(step.into()),
            };
            if path == Some(&[]) && (id, kind) == (FIELD, LIST) && step > 0 {
                self.footer[self.at - 1] |= 0xf0;
            }
            // The type of a boolean field is its value.
            if kind > 2 {
                self.skip(kind, path.and_then(|it| it.strip_prefix(&[id])), depth)?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_list_in_that_field_of_a_column_is_renumbered() {
        // One row group with one column, which has the fields 13 and 15.
        let footer = |field: &[u8]| [b"\x49\x1c\x19\x1c\x3c\xd5\x02", field, &[0; 4]].concat();
        let hidden = |mut footer: Vec<u8>| {
            hide_private_fields(&mut footer);
            footer
        };
        let (list, integer) = (footer(b"\x29\x15\x02"), footer(b"\x25\x02"));
        assert_eq!(hidden(list.clone()), footer(b"\xf9\x15\x02"));
        let elsewhere = [b"\x59", &list[1..]].concat();
        let endless = b"\x19\xf1\xff\xff\xff\xff\xff\xff\xff\xff\x7f".to_vec();
        for other in [
            integer,
            elsewhere,
            endless,
            vec![0x1c; 9000],
            list[..7].to_vec(),
        ] {
            assert_eq!(hidden(other.clone()), other);
        }
    }
}
