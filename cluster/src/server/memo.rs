//! A cache of one derived value, which spares a periodic loop from deriving it again.

/// The value for the most recent key.
pub(super) struct Memo<K, V>(Option<(K, V)>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Self(None)
    }
}

impl<K: PartialEq, V> Memo<K, V> {
    /// Returns the value for `key`. Calls `derive` only if the key differs from the last one, so
    /// the key must determine all inputs of `derive`.
    pub(super) fn get(&mut self, key: K, derive: impl FnOnce() -> V) -> &V {
        self.0.take_if(|(known, _)| *known != key);
        &self.0.get_or_insert_with(|| (key, derive())).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_derived_once_per_change_of_its_key() {
        let (mut memo, mut calls) = (Memo::default(), 0);
        let values = [1, 1, 2, 2, 1].map(|key| {
            *memo.get(key, || {
                calls += 1;
                key * 10
            })
        });
        assert_eq!((values, calls), ([10, 10, 20, 20, 10], 3));
    }
}
