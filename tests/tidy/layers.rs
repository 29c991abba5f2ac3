//! The direction of imports between the layers of the gateway, and of the binary.

use super::Finding;
use super::source::{Source, closing};

const FOLDER: &str = "gateway/src/";

/// From the top. A layer may name itself and those after it.
const LAYERS: [&str; 5] = ["front", "tasks", "jobs", "store", "path"];

/// Finds paths that lead upwards or through a re-export of `lib.rs`, and s3s below the top layer.
pub(crate) fn direction(source: &Source) -> Vec<Finding> {
    let Some(file) = source
        .path
        .strip_prefix(FOLDER)
        .filter(|file| *file != "lib.rs")
    else {
        return Vec::new();
    };
    let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
    let own = module.split('/').next().unwrap_or_default();
    let Some(rank) = LAYERS.iter().position(|layer| *layer == own) else {
        return vec![Finding::new(
            &source.path,
            0,
            format!("the file is in none of {LAYERS:?}"),
        )];
    };
    let (code, mut findings) = (source.code.as_str(), Vec::new());
    for (at, word) in path_starts(code) {
        let line = source.line_of(at);
        if word == "s3s" && rank > 0 && !source.is_test(line) {
            findings.push(Finding::new(&source.path, line, "only `front` may use s3s"));
        }
        if !matches!(word, "crate" | "super") {
            continue;
        }
        let depth = module.split('/').count() + inline_depth(code, at);
        for name in top_level_names(&code[at..], depth) {
            if !LAYERS[rank..].contains(&name) {
                let text = format!(
                    "`crate::{name}`: `{own}` may name only {:?}",
                    &LAYERS[rank..]
                );
                findings.push(Finding::new(&source.path, line, text));
            }
        }
    }
    findings.dedup();
    findings
}

/// The modules of the binary, from the top. None may name one before it.
const OF_BINARY: [&str; 4] = ["command", "up", "deploy", "role"];

/// Finds the paths in `src/` that lead upwards.
pub(crate) fn direction_in_binary(source: &Source) -> Vec<Finding> {
    let file = source.path.strip_prefix("src/").unwrap_or_default();
    let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
    let own = module.split('/').next().unwrap_or_default();
    let rank = OF_BINARY.iter().position(|it| *it == own).unwrap_or(0);
    let (code, mut findings) = (source.code.as_str(), Vec::new());
    for (at, word) in path_starts(code) {
        let line = source.line_of(at);
        if rank == 0 || !matches!(word, "crate" | "super") || source.is_test(line) {
            continue;
        }
        let depth = module.split('/').count() + inline_depth(code, at);
        for name in top_level_names(&code[at..], depth) {
            if OF_BINARY[..rank].contains(&name) {
                let text = format!("`{own}` must not name `crate::{name}`");
                findings.push(Finding::new(&source.path, line, text));
            }
        }
    }
    findings
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Splits off the identifier that `text` starts with.
fn first_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_word(c)).unwrap_or(text.len()))
}

/// The first segment of every path, with its offset.
fn path_starts(code: &str) -> impl Iterator<Item = (usize, &str)> {
    code.match_indices("::").filter_map(|(end, _)| {
        let before = code[..end].trim_end_matches(is_word);
        (!before.ends_with("::")).then(|| (before.len(), &code[before.len()..end]))
    })
}

/// The number of `mod name { .. }` blocks around an offset.
fn inline_depth(code: &str, at: usize) -> usize {
    let encloses = |(start, keyword): &(usize, &str)| {
        let (_, rest) = first_word(&code[start + keyword.len()..]);
        let open = code.len() - rest.trim_start().len();
        code[open..].starts_with('{') && closing(code, open).is_some_and(|close| at < close)
    };
    code[..at].match_indices("mod ").filter(encloses).count()
}

/// The items of the crate's root that a path or a group leads to, from a module at `depth`.
fn top_level_names(path: &str, depth: usize) -> Vec<&str> {
    let path = path.trim_start();
    if path.starts_with('{') {
        let (mut names, mut nesting) = (Vec::new(), 0);
        let group = &path[..closing(path, 0).unwrap_or(path.len())];
        for (at, character) in group.char_indices() {
            nesting += i32::from(character == '{') - i32::from(character == '}');
            if nesting == 1 && matches!(character, '{' | ',') {
                names.extend(top_level_names(&group[at + 1..], depth));
            }
        }
        return names;
    }
    let (word, rest) = first_word(path);
    match (word, rest.strip_prefix("::")) {
        ("crate", Some(rest)) => top_level_names(rest, 0),
        ("super", Some(rest)) => top_level_names(rest, depth.saturating_sub(1)),
        _ if depth == 0 && !word.is_empty() => vec![word],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(file: &str, text: &str) -> Vec<usize> {
        let findings = direction(&Source::new(&format!("{FOLDER}{file}"), text));
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn a_path_upwards_is_found_in_every_form() {
        for (file, text) in [
            ("store/a.rs", "use crate::jobs::JobError;"),
            ("store/a.rs", "fn a() { crate::front::b(); }"),
            ("store/a.rs", "use crate::{path::{a, b}, tasks::c};"),
            ("store/a.rs", "use crate::{\n    path,\n    jobs,\n};"),
            ("store/mod.rs", "use super::jobs;"),
            ("store/a.rs", "use super::{b, super::front::c};"),
            ("path/a/b.rs", "type A = super::super::super::store::Store;"),
            ("jobs/mod.rs", "mod a { use super::super::tasks; }"),
            ("front/a.rs", "use crate::tiering::rules;"),
            ("tasks/a.rs", "use s3s::S3Result;"),
        ] {
            assert_eq!(lines(file, text), [1], "{file}: {text}");
        }
        assert_eq!(lines("other.rs", ""), [0]);
    }

    #[test]
    fn a_role_names_no_command_that_starts_it() {
        let found = |file, text| direction_in_binary(&Source::new(file, text)).len();
        assert_eq!(found("src/role/a.rs", "use crate::{deploy::b, up};"), 2);
        assert_eq!(found("src/up/a.rs", "use crate::role::b;"), 0);
    }

    #[test]
    fn paths_within_a_layer_and_downwards_pass() {
        for (file, text) in [
            ("jobs/a.rs", "use crate::{jobs::b, store::{front, tasks}};"),
            ("store/a.rs", "use super::jobs;"),
            ("store/mod.rs", "mod tests { use super::jobs; }"),
            (
                "store/mod.rs",
                "/// Like [`crate::front`].\npub(crate) fn a() {}",
            ),
            ("front/a.rs", "use s3s::S3Result;"),
            ("lib.rs", "pub use crate::front::a;"),
        ] {
            assert!(lines(file, text).is_empty(), "{file}: {text}");
        }
    }
}
