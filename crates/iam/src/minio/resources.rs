//! MinIO's resource patterns and variables.

use super::actions::Target;
use crate::policy::wildcard_matches;

pub(super) const S3_ARN: &str = "arn:aws:s3:::";

const USER_NAME: &str = "${aws:username}";

/// Translates the variables of `text`. If it has one without a counterpart, the error is the
/// translation of what precedes it.
pub(super) fn variables(text: &str) -> Result<String, String> {
    // On MinIO, a user's id is its name.
    let text = text.replace("${aws:userid}", USER_NAME);
    let mut starts = text.match_indices("${").map(|(at, _)| at);
    match starts.find(|at| !text[*at..].starts_with(USER_NAME)) {
        Some(at) => Err(text[..at].to_owned()),
        None => Ok(text),
    }
}

/// Translates a resource into a pattern for `BUCKET/KEY`. If there is no exact one, the error is a
/// pattern that matches more.
pub(super) fn pattern(resource: &str) -> Result<String, String> {
    // An export has `**` for `*`.
    let text = match resource.strip_prefix('*') {
        Some("") => Some("*"),
        rest => rest.or(resource.strip_prefix(S3_ARN)),
    };
    let translated = variables(text.ok_or("*")?);
    let (Ok(text) | Err(text)) = &translated;
    // In a key, MinIO's `?` stands for one byte, and ours for one character.
    let key = text.find(['/', '*']).unwrap_or(text.len());
    match text[key..].find('?') {
        Some(at) => Err(format!("{}*", &text[..key + at])),
        None => translated.map_err(|start| start + "*"),
    }
}

/// The patterns that match here what `pattern` matches in one of MinIO's identity policies.
pub(super) fn of_target(pattern: &str, target: Target) -> Vec<String> {
    let has_wildcard = pattern.contains(['*', '?']);
    let mut patterns = Vec::new();
    match target {
        Target::Account if wildcard_matches(pattern, "/") => patterns.push("*".to_owned()),
        Target::Account => {}
        // MinIO compares `BUCKET` with the pattern's text, and matches `BUCKET/`.
        Target::Bucket => {
            if !has_wildcard || pattern.ends_with('*') {
                patterns.push(pattern.to_owned());
            }
            let stem = pattern.trim_end_matches('*').strip_suffix(['/', '?']);
            patterns.extend(stem.map(str::to_owned));
            patterns.retain(|pattern| !pattern.is_empty() && !pattern.contains('/'));
        }
        Target::Object if has_wildcard || pattern.ends_with('/') => {
            patterns.push(pattern.to_owned());
        }
        // MinIO drops the last slash of a key before it compares.
        Target::Object if pattern.contains('/') => {
            patterns.extend([pattern.to_owned(), format!("{pattern}/")]);
        }
        Target::Object => {}
    }
    patterns
}
