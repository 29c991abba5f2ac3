//! Expansion of shell-style path patterns: `*`, `?`, `[a-z]` and `[!a-z]`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// Returns the paths that match, with `nvme2` before `nvme10`.
///
/// An existing path stands for itself, because a shell may already have expanded the pattern to
/// names that contain pattern characters.
///
/// # Errors
/// When nothing matches, or a folder cannot be listed.
pub(crate) fn expand(pattern: &Path) -> Result<Vec<PathBuf>> {
    if exists(pattern)? {
        return Ok(vec![pattern.to_owned()]);
    }
    let mut paths = vec![PathBuf::new()];
    for component in pattern.components() {
        let text = component.as_os_str().to_string_lossy();
        let mut next = Vec::new();
        for parent in &paths {
            let literal = parent.join(component);
            if exists(&literal)? {
                next.push(literal);
            } else if text.contains(['*', '?', '[']) {
                next.extend(children(parent, &text)?);
            }
        }
        paths = next;
    }
    paths.retain(|path| !path.as_os_str().is_empty());
    ensure!(
        !paths.is_empty(),
        "matches nothing; check the spelling, and that the drives are attached"
    );
    paths.sort_by_cached_key(|path| natural_key(&path.to_string_lossy()));
    Ok(paths)
}

fn is_absence(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn exists(path: &Path) -> Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if is_absence(&error) => Ok(false),
        Err(error) => Err(error).with_context(|| format!("cannot examine {}", path.display())),
    }
}

fn children(parent: &Path, pattern: &str) -> Result<Vec<PathBuf>> {
    let failed = || format!("cannot list {}", parent.display());
    let entries = match fs::read_dir(Path::new(".").join(parent)) {
        Err(error) if is_absence(&error) => return Ok(Vec::new()),
        entries => entries.with_context(failed)?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let name = entry.with_context(failed)?.file_name();
        if matches(pattern, &name.to_string_lossy()) {
            found.push(parent.join(name));
        }
    }
    Ok(found)
}

/// Matches one name. As in a shell, only a literal dot matches a leading dot.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    if name.starts_with('.') && !pattern.starts_with('.') {
        return false;
    }
    let pattern: Vec<char> = pattern.chars().collect();
    let name: Vec<char> = name.chars().collect();
    let (mut in_pattern, mut in_name) = (0, 0);
    // The positions from which to retry, with the latest `*` consuming one more character.
    let mut retry = None;
    while in_name < name.len() {
        if pattern.get(in_pattern) == Some(&'*') {
            in_pattern += 1;
            retry = Some((in_pattern, in_name + 1));
        } else if let Some(length) = accept(&pattern[in_pattern..], name[in_name]) {
            in_pattern += length;
            in_name += 1;
        } else if let Some(positions) = retry {
            (in_pattern, in_name) = positions;
            retry = Some((in_pattern, in_name + 1));
        } else {
            return false;
        }
    }
    pattern[in_pattern..].iter().all(|c| *c == '*')
}

/// Returns the length of the first element of `pattern`, if that element matches `c`.
fn accept(pattern: &[char], c: char) -> Option<usize> {
    let first = *pattern.first()?;
    let negated = matches!(pattern.get(1), Some('!' | '^'));
    let start = 1 + usize::from(negated);
    // A `]` at the start of a set is a member, and a `[` that is never closed is literal.
    let end = (start + 1..pattern.len()).find(|at| pattern[*at] == ']');
    match (first, end) {
        ('[', Some(end)) => (contains(&pattern[start..end], c) != negated).then_some(end + 1),
        _ => (first == '?' || first == c).then_some(1),
    }
}

fn contains(set: &[char], c: char) -> bool {
    match set {
        [] => false,
        [low, '-', high, rest @ ..] => (*low..=*high).contains(&c) || contains(rest, c),
        [member, rest @ ..] => *member == c || contains(rest, c),
    }
}

/// A key that orders runs of digits by their length first, and hence by their value.
fn natural_key(text: &str) -> Vec<(usize, Vec<u8>)> {
    text.as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
        .map(|run| match run[0].is_ascii_digit() {
            true => (run.len(), run.to_vec()),
            false => (0, run.to_vec()),
        })
        .collect()
}
