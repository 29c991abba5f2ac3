//! Checks the bytes of a download against the range that was asked for, also if it breaks off.

use std::ops::Range;

use anyhow::{Context as _, Result, ensure};

use super::model::Model;
use crate::client::Response;

/// The bytes that a `Range` header selects in an object; empty if it is not satisfiable.
fn selected(header: Option<&str>, len: usize) -> Result<Range<usize>> {
    let Some(header) = header else {
        return Ok(0..len);
    };
    let bounds = header
        .strip_prefix("bytes=")
        .and_then(|it| it.split_once('-'));
    Ok(match bounds.context("the range is malformed")? {
        ("", suffix) => len.saturating_sub(suffix.parse()?)..len,
        (first, "") => first.parse()?..len,
        (first, last) => first.parse()?..len.min(last.parse::<usize>()? + 1),
    })
}

/// Checks a response to a GET of `path`, of which all or only a part has arrived.
pub(super) fn check(
    model: &Model,
    path: &str,
    range: Option<&str>,
    response: &Response,
    is_complete: bool,
) -> Result<()> {
    let status = response.status.as_u16();
    if status == 416 {
        let mut writes = model.writes.values();
        let is_short = writes.any(|write| {
            let is_beyond = selected(range, write.bytes.len()).is_ok_and(|it| it.is_empty());
            is_beyond && path == format!("{}/{}", write.bucket, write.key)
        });
        ensure!(is_short, "a satisfiable range got 416");
    }
    // The history judges a whole object.
    if !response.status.is_success() || (range.is_none() && status == 200 && is_complete) {
        return Ok(());
    }
    let write = model.writes.get(response.header("etag"));
    let bytes = &write.context("no write has its ETag")?.bytes;
    let part = selected(range, bytes.len())?;
    let expected = match range {
        Some(_) => {
            let last = part.end.saturating_sub(1);
            (206, format!("bytes {}-{last}/{}", part.start, bytes.len()))
        }
        None => (200, String::new()),
    };
    let found = (status, response.header("content-range").to_owned());
    ensure!(found == expected, "it got {found:?}, not {expected:?}");
    let expected = bytes.get(part).context("it is not satisfiable")?;
    ensure!(expected.starts_with(&response.body), "it has wrong bytes");
    ensure!(
        !is_complete || response.body.len() == expected.len(),
        "it ends after {} of {} bytes",
        response.body.len(),
        expected.len()
    );
    Ok(())
}
