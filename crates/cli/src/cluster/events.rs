//! `enfilade events`: prints the history of the cluster.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use clap::Args;
use enfilade_admin::model::events::{Event, EventList};
use enfilade_admin::status::word;
use enfilade_host::parse;

use crate::commands::show;
use crate::{AdminArgs, render};

/// The last second that RFC 3339 can express.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Flags of `events`.
#[derive(Debug, Clone, Args)]
pub struct EventsArgs {
    /// Lists only the events since this date or time in UTC, or of this last period, such as 12h.
    #[arg(long, value_name = "TIME", value_parser = parse::past_ms)]
    pub since: Option<u64>,
    /// Lists at most this many events, the newest.
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub limit: u32,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade events`.
pub(crate) async fn run(args: &EventsArgs) -> Result<()> {
    let since_ms = args.since.unwrap_or(0);
    let path = format!("events?since_ms={since_ms}&limit={}", args.limit);
    show(&args.admin, &path, |list: &EventList| {
        let row = |event: &Event| {
            vec![
                time(event.time_ms),
                word(event.severity),
                event.message.clone(),
            ]
        };
        let mut rows = vec![["TIME", "SEVERITY", "EVENT"].map(str::to_owned).to_vec()];
        rows.extend(list.events.iter().map(row));
        let mut text = render::table(&rows);
        if list.events.len() == args.limit as usize {
            text.push_str("there may be earlier events; raise --limit\n");
        }
        if !list.silent.is_empty() {
            let silent = render::printable(&list.silent.join(", "));
            text.push_str(&format!(
                "warning: no response from {silent}; events may be missing\n"
            ));
        }
        text
    })
    .await
}

pub(crate) fn time(unix_ms: u64) -> String {
    let since = Duration::from_secs((unix_ms / 1000).min(SECONDS_MAX));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since).to_string()
}
