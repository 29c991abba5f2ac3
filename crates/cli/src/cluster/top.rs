//! `enfilade top`: ranks the users, buckets or prefixes of the whole cluster.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use clap::builder::RangedU64ValueParser;
use enfilade_host::activity::model::{
    Order, ROWS_MAX, Subject, Top, TopQuery, TopUsage, WINDOW_SECONDS_MAX,
};
use enfilade_host::parse;
use enfilade_host::plural::counted;
use enfilade_placement::units::ByteSize;

use crate::AdminArgs;
use crate::commands::{client, print, say};
use crate::render::{printable, table};

const REFRESH_PAUSE: Duration = Duration::from_secs(2);

/// Moves the cursor to the top left corner and erases the screen from there.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Flags of `top`.
#[derive(Debug, Clone, Args)]
pub struct TopArgs {
    /// The kind of names to rank.
    #[arg(value_enum, default_value = "users")]
    subject: Subject,
    /// The order of the rows.
    #[arg(long, value_enum, default_value = "bytes")]
    by: Order,
    /// Number of rows, up to 100.
    #[arg(long, value_name = "N", default_value_t = 15)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=ROWS_MAX as u64))]
    limit: usize,
    /// The time to look back, from 10s to 5m.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = window)]
    window: u64,
    /// Counts only the requests to this bucket.
    #[arg(long, value_name = "BUCKET")]
    #[arg(value_parser = parse::bucket)]
    bucket: Option<String>,
    /// Number of folder levels in a prefix: 1 or 2.
    #[arg(long, value_name = "N", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=2))]
    depth: u8,
    /// Prints once instead of refreshing; implied by --json and when the output is not a terminal.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

fn window(text: &str) -> Result<u64, String> {
    match parse::seconds(text)? {
        seconds @ 10..=WINDOW_SECONDS_MAX => Ok(seconds),
        _ => Err(format!("'{text}' is not between 10s and 5m")),
    }
}

/// Runs `enfilade top`.
pub(crate) async fn run(args: &TopArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let route = match args.subject {
        Subject::Users => "top/users",
        Subject::Buckets => "top/buckets",
        Subject::Prefixes => "activity/prefixes",
    };
    let query = TopQuery {
        by: args.by,
        limit: args.limit,
        window_seconds: args.window,
        bucket: args.bucket.clone(),
        depth: args.depth,
    };
    let top: Top = client.post(route, &query).await?;
    let mut screen = render(args.subject, args.by, &top);
    if args.once || args.admin.json || !std::io::stdout().is_terminal() {
        return print(&args.admin, &top, || screen);
    }
    loop {
        say(&format!("{CLEAR_SCREEN}{screen}"))?;
        tokio::time::sleep(REFRESH_PAUSE).await;
        screen = match client.post(route, &query).await {
            Ok(top) => render(args.subject, args.by, &top),
            Err(error) => format!("{}\nRetrying.\n", printable(&format!("{error:#}"))),
        };
    }
}

fn render(subject: Subject, by: Order, top: &Top) -> String {
    let name = match subject {
        Subject::Users => "USER",
        Subject::Buckets => "BUCKET",
        Subject::Prefixes => "PREFIX",
    };
    let order = match by {
        Order::Bytes => "bytes",
        Order::Requests => "requests",
        Order::Latency => "p99 latency",
    };
    let header = [
        name, "REQUESTS", "REQ/S", "IN/S", "OUT/S", "ERRORS", "MEAN", "P99",
    ];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    let seconds = top.seconds.max(1.0);
    rows.extend(
        top.rows
            .iter()
            .map(|row| cells(&row.name, &row.usage, seconds)),
    );
    if top.other.requests > 0 {
        rows.push(cells("(other)", &top.other, seconds));
    }
    rows.push(cells("(total)", &top.total, seconds));
    let mut text = format!(
        "Last {seconds:.0} s on {}, by {order}\n\n{}",
        counted(top.gateways, "gateway", "gateways"),
        table(&rows)
    );
    if top.error.requests > 0 {
        let (requests, bytes) = (top.error.requests, ByteSize::bytes(top.error.bytes));
        let _ = writeln!(
            text,
            "\nToo many names to count exactly: each may lack up to {requests} requests and \
             {bytes}, none slower than {}.",
            latency(top.error.latency_ms)
        );
    }
    if !top.silent.is_empty() {
        let _ = writeln!(
            text,
            "\nNot counted (no response): {}",
            printable(&top.silent.join(", "))
        );
    }
    text
}

fn cells(name: &str, usage: &TopUsage, seconds: f64) -> Vec<String> {
    let rate = |bytes: u64| ByteSize::bytes((bytes as f64 / seconds) as u64).to_string();
    vec![
        name.to_owned(),
        usage.requests.to_string(),
        format!("{:.1}", usage.requests as f64 / seconds),
        rate(usage.bytes_in),
        rate(usage.bytes_out),
        usage.errors.to_string(),
        latency(usage.latency_mean_ms),
        latency(usage.latency_p99_ms),
    ]
}

fn latency(milliseconds: f64) -> String {
    match milliseconds < 1000.0 {
        true => format!("{milliseconds:.1} ms"),
        false => format!("{:.1} s", milliseconds / 1000.0),
    }
}
