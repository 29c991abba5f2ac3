//! Groups the pages of a source's listing into whole keys.

use enfilade_remote::s3::{Entry, Page};

/// The most versions of one key. They are listed newest first but imported oldest first, so all of
/// them are in memory at once: about 30 MB at the largest metadata size.
pub(super) const VERSIONS_MAX: usize = 10_000;

/// A key of the source.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SourceKey {
    pub(super) key: String,
    /// Its newest versions and delete markers, the newest first; at most [`VERSIONS_MAX`].
    pub(super) versions: Vec<Entry>,
    /// The number of older ones.
    pub(super) excess: u64,
}

/// Holds back the last key of a page, whose versions may continue in the next.
#[derive(Default)]
pub(super) struct KeyGrouper(Option<SourceKey>);

impl KeyGrouper {
    /// The keys that are complete with this page, in order.
    pub(super) fn complete(&mut self, page: Page) -> Vec<SourceKey> {
        let mut keys: Vec<SourceKey> = self.0.take().into_iter().collect();
        for entry in page.entries {
            match keys.last_mut().filter(|last| last.key == entry.key) {
                Some(last) if last.versions.len() < VERSIONS_MAX => last.versions.push(entry),
                Some(last) => last.excess += 1,
                None => keys.push(SourceKey {
                    key: entry.key.clone(),
                    versions: vec![entry],
                    excess: 0,
                }),
            }
        }
        if page.next.is_some() {
            self.0 = keys.pop();
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use enfilade_remote::s3::Cursor;

    use super::*;

    fn feed(grouper: &mut KeyGrouper, keys: &str, more: bool) -> Vec<(String, usize, u64)> {
        let entry = |key: char| Entry {
            key: key.to_string(),
            version: None,
            latest: false,
            marker: false,
            len: 0,
            etag: String::new(),
            modified_ms: 0,
            class: String::new(),
        };
        let page = Page {
            entries: keys.chars().map(entry).collect(),
            next: more.then_some(Cursor::Key(String::new())),
        };
        let keys = grouper.complete(page).into_iter();
        keys.map(|one| (one.key, one.versions.len(), one.excess))
            .collect()
    }

    #[test]
    fn a_key_is_released_only_with_all_its_versions_and_within_the_bound() {
        let grouper = &mut KeyGrouper::default();
        assert_eq!(feed(grouper, "aab", true), [("a".into(), 2, 0)]);
        assert_eq!(feed(grouper, "", true), []);
        assert_eq!(feed(grouper, &"b".repeat(VERSIONS_MAX), true), []);
        let rest = [("b".into(), VERSIONS_MAX, 2), ("c".into(), 1, 0)];
        assert_eq!(feed(grouper, "bc", false), rest);
    }
}
