//! Rows packed into one buffer. An index rebuild has thousands of rows in flight, and each would
//! otherwise cost two allocations that another thread frees.

/// Rows to be put, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PackedRows {
    bytes: Vec<u8>,
    /// Lengths of each key and value.
    lens: Vec<(u32, u32)>,
}

impl PackedRows {
    /// Appends a row. Returns `false` if a length exceeds `u32`.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        let (Ok(key_len), Ok(value_len)) = (u32::try_from(key.len()), u32::try_from(value.len()))
        else {
            return false;
        };
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.lens.push((key_len, value_len));
        true
    }

    pub(crate) fn len(&self) -> usize {
        self.lens.len()
    }

    /// Keys and values.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.bytes.as_slice();
        self.lens.iter().map(move |(key, value)| {
            let (key, more) = rest.split_at(*key as usize);
            let (value, more) = more.split_at(*value as usize);
            rest = more;
            (key, value)
        })
    }
}
