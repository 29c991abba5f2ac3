//! `enfilade search`: the objects of a bucket that match an expression.

use std::fmt::Write as _;

use anyhow::Result;
use clap::Args;
use enfilade_admin::model::tiering::Prefix;
use enfilade_gateway::search::SearchRequest;
use enfilade_host::parse;
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_placement::units::ByteSize;
use serde::Deserialize;
use serde_json::Value;

use crate::AdminArgs;
use crate::commands::{client, say_if_open, warn};
use crate::render::{printable, printable_json};
use crate::tier::rules;

/// Flags of `search`.
#[derive(Debug, Clone, Args)]
pub struct SearchArgs {
    /// The bucket, and optionally the prefix of the keys.
    #[arg(value_name = "BUCKET[/PREFIX]", value_parser = rules::prefix)]
    scope: Prefix,
    /// The condition, such as "tags.show = 'north' AND video.height >= 2160" [default: all
    /// objects].
    expression: Option<String>,
    /// Searches only the keys that begin with this.
    #[arg(long, default_value = "", hide_default_value = true)]
    #[arg(value_parser = parse::typed_prefix)]
    prefix: String,
    /// Stops after this many objects.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The response of `POST /admin/v1/search`.
#[derive(Deserialize)]
struct Page {
    objects: Vec<Value>,
    next: Option<String>,
    #[serde(default)]
    warnings: Vec<String>,
}

/// Runs `enfilade search`. Each page is printed as it arrives.
pub(crate) async fn run(args: &SearchArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let mut request = SearchRequest {
        bucket: args.scope.bucket.clone(),
        expression: args.expression.clone().unwrap_or_default(),
        prefix: format!("{}{}", args.scope.prefix, args.prefix),
        ..SearchRequest::default()
    };
    let mut left = args.limit.unwrap_or(u64::MAX);
    loop {
        request.limit = Some(left.min(PAGE_MAX.into()) as u32);
        let page: Page = client.post("search", &request).await?;
        if request.after.is_none() {
            warn(&page.warnings);
        }
        let mut text = String::new();
        for object in &page.objects {
            let _ = match args.admin.json {
                true => writeln!(text, "{}", printable_json(&object.to_string())),
                false => writeln!(text, "{}", line(object)),
            };
        }
        left = left.saturating_sub(page.objects.len() as u64);
        if !say_if_open(&text)? || left == 0 || page.next.is_none() {
            return Ok(());
        }
        request.after = page.next;
    }
}

/// The columns have fixed widths, because later pages are not known yet.
fn line(object: &Value) -> String {
    let text = |name: &str| object[name].as_str().unwrap_or("-");
    let size = ByteSize::bytes(object["size"].as_u64().unwrap_or_default()).to_string();
    let (modified, location, key) = (text("modified"), text("location"), text("key"));
    printable(&format!(
        "{modified:19.19}Z  {size:>10}  {location:11}  {key}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_key_cannot_control_the_terminal_or_add_a_line() {
        let object = json!({
            "key": "a\n\u{1b}[2J",
            "size": 0,
            "modified": "2026-01-02T03:04:05.678Z",
            "location": "local",
        });
        let line = line(&object);
        assert!(line.starts_with("2026-01-02T03:04:05Z "), "{line}");
        assert!(
            line.ends_with("[2J") && !line.contains(char::is_control),
            "{line}"
        );
    }
}
