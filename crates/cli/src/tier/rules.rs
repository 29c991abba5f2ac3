//! `enfilade tier rule`, `pin`, `unpin`, `allow` and `watermarks`.

use std::fmt::Write as _;

use anyhow::{Result, bail};
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use enfilade_admin::model::tiering::{
    Change, ChangeRules, Prefix, Rule, Rules, RulesChanged, SetAllowance, SetWatermarks, Watermarks,
};
use enfilade_gateway::tiering::rules::Allowance;
use enfilade_host::parse;
use enfilade_host::plural::in_words;
use enfilade_placement::units::ByteSize;

use crate::cluster::job;
use crate::commands::{client, print, say};
use crate::identity::item;
use crate::{AdminArgs, render};

/// The subcommands of `tier` that state where data belongs.
#[derive(Debug, Subcommand)]
pub enum RulesCommand {
    /// Sets, lists and removes the rules that copy and migrate data.
    #[command(subcommand)]
    Rule(RuleCommand),
    /// Keeps a bucket or prefix local, and recalls what has been migrated.
    Pin(TargetArgs),
    /// Removes a pin, so that rules and watermarks apply again.
    Unpin(TargetArgs),
    /// Lets locked objects migrate to a tier, or objects whose copies the tier will expire.
    ///
    /// By default they keep their local data, because the tier would not protect their only copy.
    /// Without a flag, the command shows the settings.
    Allow(AllowArgs),
    /// Shows or sets the fill levels between which the cluster spills its coldest data.
    Watermarks(WatermarksArgs),
}

/// Subcommands of `tier rule`.
#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// Sets the rule of a bucket or prefix, replacing its old one. The longest prefix applies.
    Set(SetArgs),
    /// Lists rules and pins.
    List(ListArgs),
    /// Removes a rule. Existing copies stay where they are.
    Remove(TargetArgs),
}

/// Flags of `tier allow`.
#[derive(Debug, Args)]
pub struct AllowArgs {
    /// The tier.
    name: String,
    /// Versions under retention or a legal hold may migrate, although whoever can write to the
    /// tier can then destroy them. `--locked=false` withdraws that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    locked: Option<bool>,
    /// Versions may migrate, although the tier announces that it will delete their copies.
    /// `--expiry=false` withdraws that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    expiry: Option<bool>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The flags of every change to rules and pins.
#[derive(Debug, Clone, Args)]
pub struct TargetArgs {
    /// Bucket, and the prefix of the keys.
    #[arg(value_name = "BUCKET[/PREFIX]", value_parser = target)]
    target: Prefix,
    /// Shows the objects and bytes that would be copied or moved now, and changes nothing.
    #[arg(long)]
    dry_run: bool,
    /// Waits until the existing objects have been copied or moved.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `tier rule set`.
#[derive(Debug, Clone, Args)]
pub struct SetArgs {
    /// Copies that must exist: `local` and tier names, such as local,AWS,SITE2.
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    copies: Vec<String>,
    /// Tier or storage class to migrate to [default: the first tier in --copies, or the only tier].
    #[arg(long, value_name = "TIER|CLASS")]
    to: Option<String>,
    /// Migrates objects this long after they were written, such as 30d; 0d migrates at once.
    #[arg(long, value_name = "DURATION", value_parser = age)]
    after: Option<u64>,
    /// Migrates objects that were neither written nor read for this long. Reads are recorded from
    /// now on.
    #[arg(long, value_name = "DURATION", value_parser = parse::seconds)]
    idle: Option<u64>,
    /// Leaves smaller objects where they are.
    #[arg(long, value_name = "SIZE")]
    min_size: Option<ByteSize>,
    /// Lets objects spill when the cluster is above its high watermark.
    #[arg(long)]
    spill: bool,
    /// Brings a migrated object back in the background when it is read: from a tier to the drives,
    /// or from the class in --to to the bucket's class.
    #[arg(long)]
    recall_on_read: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Flags of `tier rule list`.
#[derive(Debug, Clone, Args)]
pub struct ListArgs {
    /// Bucket name [default: all buckets].
    #[arg(value_parser = parse::bucket)]
    bucket: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `tier watermarks`.
#[derive(Debug, Clone, Args)]
pub struct WatermarksArgs {
    /// Fill level of the drives at which spilling starts; at most 90.
    #[arg(long, value_name = "PERCENT", value_parser = percent, requires = "low")]
    high: Option<u8>,
    /// Fill level down to which spilling frees space.
    #[arg(long, value_name = "PERCENT", value_parser = percent, requires = "high")]
    low: Option<u8>,
    /// Lets all buckets spill to this tier [default: only prefixes whose rule has --spill].
    #[arg(long, value_name = "TIER", requires = "high")]
    to: Option<String>,
    /// Shows the objects and bytes that would spill now, and changes nothing.
    #[arg(long, requires = "high")]
    dry_run: bool,
    /// Removes the watermarks.
    #[arg(long, conflicts_with_all = ["high", "low", "to", "dry_run"])]
    off: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs one of the commands.
pub(crate) async fn run(command: &RulesCommand) -> Result<()> {
    match command {
        RulesCommand::Rule(RuleCommand::Set(args)) => {
            let rule = |Prefix { bucket, prefix }| Rule {
                bucket,
                prefix,
                copies: args.copies.iter().map(|one| one.trim().into()).collect(),
                to: args.to.clone(),
                after_seconds: args.after,
                idle_seconds: args.idle,
                min_size: args.min_size.map_or(0, ByteSize::get),
                spill: args.spill,
                recall_on_read: args.recall_on_read,
            };
            change(&args.target, |target| Change::Set(rule(target))).await
        }
        RulesCommand::Rule(RuleCommand::List(args)) => list(args).await,
        RulesCommand::Rule(RuleCommand::Remove(args)) => change(args, Change::Remove).await,
        RulesCommand::Pin(args) => change(args, Change::Pin).await,
        RulesCommand::Unpin(args) => change(args, Change::Unpin).await,
        RulesCommand::Allow(args) => allow(args).await,
        RulesCommand::Watermarks(args) => watermarks(args).await,
    }
}

async fn change(args: &TargetArgs, change: impl FnOnce(Prefix) -> Change) -> Result<()> {
    let request = ChangeRules {
        change: change(args.target.clone()),
        dry_run: args.dry_run,
        start_job: args.wait,
    };
    if matches!(request.change, Change::Set(_) | Change::Pin(_)) {
        let Prefix { bucket, prefix } = &args.target;
        parse::prefix(&format!("{bucket}/{prefix}")).map_err(anyhow::Error::msg)?;
    }
    let admin = &args.admin;
    let changed: RulesChanged = client(admin)?.post("tiering/rules", &request).await?;
    let text = || rules_text(&changed.bucket) + &warnings_text(&changed.warnings);
    let Some(job) = changed.job.clone() else {
        return print(admin, &changed, text);
    };
    if !admin.json {
        say(&text())?;
    }
    job::follow(admin, job, true).await
}

async fn list(args: &ListArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let mut all: Rules = client.get("tiering/rules").await?;
    if let Some(name) = &args.bucket {
        if !client.get::<Vec<String>>("buckets").await?.contains(name) {
            bail!("bucket {name:?} does not exist");
        }
        all.rules.retain(|rule| rule.bucket == *name);
        all.pins.retain(|pin| pin.bucket == *name);
    }
    print(&args.admin, &all, || rules_text(&all))
}

async fn allow(args: &AllowArgs) -> Result<()> {
    let (client, locked, expiry) = (client(&args.admin)?, args.locked, args.expiry);
    let path = item("tiering/allowances", &args.name);
    let allowance: Allowance = match locked.or(expiry) {
        Some(_) => client.post(&path, &SetAllowance { locked, expiry }).await?,
        None => client.get(&path).await?,
    };
    let effect = |is_allowed: bool| match is_allowed {
        true => "may migrate",
        false => "keep their local data",
    };
    print(&args.admin, &allowance, || {
        let (locked, expiring) = (effect(allowance.locked), effect(allowance.expiry));
        format!("locked versions {locked}\nversions whose copies would expire {expiring}\n")
    })
}

async fn watermarks(args: &WatermarksArgs) -> Result<()> {
    let client = client(&args.admin)?;
    let to = args.to.clone();
    let request = (args.high.zip(args.low)).map(|(high, low)| SetWatermarks { high, low, to });
    let marks: Watermarks = match request {
        Some(request) if args.dry_run => {
            let job = client.post("tiering/watermarks/preview", &request).await?;
            return job::follow(&args.admin, job, true).await;
        }
        Some(request) => client.post("tiering/watermarks", &request).await?,
        None if args.off => client.post("tiering/watermarks/remove", &()).await?,
        None => client.get("tiering/watermarks").await?,
    };
    print(&args.admin, &marks, || {
        let mut rows = vec![vec!["state".to_owned(), marks.state.to_string()]];
        let mut row = |name: &str, value| rows.push(vec![name.to_owned(), value]);
        if let Some(fill) = marks.fill_percent {
            row("fill", format!("{fill} %"));
        }
        if let Some((high, low)) = marks.high.zip(marks.low) {
            row("watermarks", format!("high {high} %, low {low} %"));
            let all = marks.to.as_ref().map(|to| format!("all buckets, to {to}"));
            row("spills", all.unwrap_or("rules with --spill".to_owned()));
        }
        render::table(&rows) + &warnings_text(&marks.warnings)
    })
}

fn rules_text(all: &Rules) -> String {
    let rule = |rule: &Rule| vec![path(&rule.bucket, &rule.prefix), describe(rule)];
    let pin = |pin: &Prefix| vec![path(&pin.bucket, &pin.prefix), "pinned".to_owned()];
    let mut rows: Vec<_> = all.rules.iter().map(rule).collect();
    rows.extend(all.pins.iter().map(pin));
    if rows.is_empty() {
        return "no rules or pins\n".to_owned();
    }
    rows.sort();
    rows.insert(0, vec!["PREFIX".to_owned(), "RULE".to_owned()]);
    render::table(&rows)
}

fn warnings_text(warnings: &[String]) -> String {
    warnings.iter().fold(String::new(), |mut text, warning| {
        let _ = writeln!(text, "warning: {warning}");
        text
    })
}

/// A rule in words.
pub(crate) fn describe(rule: &Rule) -> String {
    let mut parts = Vec::new();
    if !rule.copies.is_empty() {
        parts.push(format!("keep copies in {}", rule.copies.join(", ")));
    }
    let to = rule.to.as_deref().unwrap_or_default();
    let conditions = [
        (rule.after_seconds).map(|seconds| format!("{} old", in_words(seconds))),
        (rule.idle_seconds).map(|seconds| format!("idle for {}", in_words(seconds))),
    ];
    let conditions: Vec<String> = conditions.into_iter().flatten().collect();
    if !conditions.is_empty() {
        parts.push(format!("migrate to {to} when {}", conditions.join(" and ")));
    }
    if rule.spill {
        parts.push(format!("spill to {to}"));
    }
    if rule.min_size > 0 {
        let size = ByteSize::bytes(rule.min_size);
        parts.push(format!("objects below {size} stay"));
    }
    if rule.recall_on_read {
        parts.push("recall on read".to_owned());
    }
    parts.join("; ")
}

/// `BUCKET/KEY` for a terminal, with control characters escaped.
pub(crate) fn path(bucket: &str, key: &str) -> String {
    let mut text = format!("{bucket}/");
    for c in key.chars() {
        match c {
            '\'' | '"' => text.push(c),
            _ => text.extend(c.escape_debug()),
        }
    }
    text
}

/// Parses `BUCKET[/PREFIX]`. The prefix stays as it was typed, for the admin API.
pub(crate) fn prefix(text: &str) -> Result<Prefix, String> {
    parse::prefix(text)?;
    target(text)
}

/// Like [`prefix`], and also accepts the bare star with which a stored rule may be named.
fn target(text: &str) -> Result<Prefix, String> {
    let (bucket, prefix) = parse::bucket_and_key(text)?;
    Ok(Prefix {
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
    })
}

/// Parses a duration that may be zero.
fn age(text: &str) -> Result<u64, String> {
    match parse::duration(text) {
        Ok(time) if time.is_zero() => Ok(0),
        _ => parse::seconds(text),
    }
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.trim_end_matches(['%', ' ']).parse().ok();
    let number = number.filter(|percent| *percent <= 100);
    number.ok_or_else(|| format!("'{text}' is not a whole percentage from 0 to 100"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_cannot_control_the_terminal() {
        assert_eq!(path("b", "é's\n\u{1b}[2J"), r"b/é's\n\u{1b}[2J");
    }

    #[test]
    fn ages_are_printed_as_they_are_written() {
        for text in ["0 seconds", "45 days", "6 months", "1 hour 30 minutes"] {
            assert_eq!(in_words(age(text).unwrap()), text);
        }
        assert!(age("30").is_err() && age("-1d").is_err() && age("1M").is_err());
    }
}
