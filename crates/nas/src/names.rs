//! The mapping between paths and keys. Pure.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use crate::backing::STATE;

/// The prefix of the volume's own objects.
pub(crate) const RESERVED: &str = ".enfilade/";

/// The prefix of the files whose path is no valid key.
pub(crate) const FILES: &str = ".enfilade/files/";

const KEY_MAX: usize = 1024;
const NAME_MAX: usize = 255;

/// Whether a key can hold a file, unlike those of the marker and the catalogs.
pub(crate) fn is_file(key: &str) -> bool {
    !key.starts_with(RESERVED) || key.starts_with(FILES)
}

/// The key of a path, if it can be one. XML cannot carry every character.
pub(crate) fn key_of(path: &Path) -> Option<&str> {
    let is_awkward = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    let key = path.to_str();
    key.filter(|key| key.len() <= KEY_MAX && !key.contains(is_awkward))
}

/// The path of a key, or the reason why it has none. A key of a folder ends with a slash.
pub(crate) fn path_of(key: &str) -> Result<PathBuf, &'static str> {
    path_of_bytes(key.strip_suffix('/').unwrap_or(key).as_bytes())
}

/// A path that stays within the tree.
pub(crate) fn path_of_bytes(path: &[u8]) -> Result<PathBuf, &'static str> {
    for (depth, name) in path.split(|byte| *byte == b'/').enumerate() {
        check_name(name)?;
        if depth == 0 && name == STATE.as_bytes() {
            return Err("the name .enfilade is reserved in the root");
        }
    }
    Ok(OsStr::from_bytes(path).into())
}

pub(crate) fn check_name(name: &[u8]) -> Result<(), &'static str> {
    match name {
        b"" | b"." | b".." => Err("it has an empty, `.` or `..` segment"),
        _ if name.len() > NAME_MAX => Err("a segment is longer than 255 bytes"),
        _ if name.contains(&0) || name.contains(&b'/') => Err("a segment has a NUL or a slash"),
        _ => Ok(()),
    }
}

/// The name of a second file that claims `name`. It keeps the extension.
pub(crate) fn conflict(name: &OsStr, version: &str) -> OsString {
    let label = version.chars().filter(char::is_ascii_alphanumeric).take(40);
    let mut tail = format!(".conflict-{}", label.collect::<String>()).into_bytes();
    let name = name.as_bytes();
    let dot = name.iter().rposition(|byte| *byte == b'.');
    let dot = dot.filter(|dot| *dot > 0 && name.len() - dot <= 16);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    tail.extend(extension);
    let mut len = stem.len().min(NAME_MAX - tail.len());
    // Do not cut a character.
    while len > 0 && stem.get(len).is_some_and(|byte| byte & 0xc0 == 0x80) {
        len -= 1;
    }
    OsString::from_vec([&stem[..len], &tail].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_leaves_the_tree_or_enters_the_state() {
        let long = "x".repeat(256);
        let keys = [
            "",
            "/",
            "/a",
            "a//b",
            "../a",
            "a/../../b",
            "a/.",
            "a\0",
            "a//",
        ];
        for key in keys
            .into_iter()
            .chain([".enfilade", ".enfilade/ledger", &long])
        {
            assert!(path_of(key).is_err(), "{key:?}");
        }
        for key in ["a", "a/", "a/.enfilade", "...", "a\\b\n"] {
            assert!(path_of(key).is_ok(), "{key:?}");
        }
    }

    #[test]
    fn only_short_printable_utf8_paths_are_keys() {
        assert_eq!(key_of(Path::new("Ü 1/a+b&%.mov")), Some("Ü 1/a+b&%.mov"));
        for path in [&b"a\xff"[..], b"a\nb", &[b'x'; 1025]] {
            assert_eq!(key_of(OsStr::from_bytes(path).as_ref()), None);
        }
    }

    #[test]
    fn a_conflict_keeps_the_extension_and_fits_a_name() {
        assert_eq!(conflict("a.mov".as_ref(), "12"), "a.conflict-12.mov");
        assert_eq!(conflict(".rc".as_ref(), "null/a"), ".rc.conflict-nulla");
        let name = conflict(format!("{}.exr", "é".repeat(125)).as_ref(), "12");
        assert!(name.len() <= NAME_MAX && name.to_str().unwrap().ends_with("é.conflict-12.exr"));
    }
}
