//! `enfilade object`: the copies of an object.

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::tiering::{FindObject, ObjectCopies, Prefix, Rule};
use enfilade_host::parse;
use enfilade_placement::units::ByteSize;

use crate::commands::{client, print};
use crate::tier::rules::{describe, path};
use crate::{AdminArgs, render};

/// Subcommands of `object`.
#[derive(Debug, Subcommand)]
pub enum ObjectCommand {
    /// Shows every copy of an object: local, on tiers and on replication targets.
    Where(WhereArgs),
}

/// Flags of `object where`.
#[derive(Debug, Clone, Args)]
pub struct WhereArgs {
    /// The object.
    #[arg(value_name = "BUCKET/KEY", value_parser = bucket_and_key)]
    object: Prefix,
    /// Version of the object [default: the current one].
    #[arg(long, value_name = "ID")]
    version_id: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

fn bucket_and_key(text: &str) -> Result<Prefix, String> {
    let (bucket, key) = parse::bucket_and_key(text)?;
    Ok(Prefix {
        bucket: bucket.to_owned(),
        prefix: key.to_owned(),
    })
}

/// Runs `enfilade object`.
pub(crate) async fn run(ObjectCommand::Where(args): &ObjectCommand) -> Result<()> {
    let request = FindObject {
        bucket: args.object.bucket.clone(),
        key: args.object.prefix.clone(),
        version_id: args.version_id.clone(),
    };
    let found: ObjectCopies = client(&args.admin)?.post("objects/where", &request).await?;
    print(&args.admin, &found, || text(&found))
}

fn text(object: &ObjectCopies) -> String {
    let bucket = &object.bucket;
    let state = match &object.restored_until {
        Some(end) => format!("{} until {end}", object.state),
        None if object.offline => format!("{}; offline until a restore has finished", object.state),
        None => object.state.to_string(),
    };
    let rule = |rule: &Rule| format!("{}: {}", path(bucket, &rule.prefix), describe(rule));
    let missing = Some(object.missing.join(", ")).filter(|names| !names.is_empty());
    let facts = [
        ("object", Some(path(bucket, &object.key))),
        ("version", Some(object.version_id.clone())),
        ("size", Some(ByteSize::bytes(object.size).to_string())),
        ("modified", Some(object.modified.clone())),
        ("last read", object.accessed.clone()),
        ("state", Some(state)),
        ("rule", object.rule.as_ref().map(rule)),
        ("pin", object.pin.as_ref().map(|pin| path(bucket, pin))),
        ("missing", missing),
    ];
    let facts = facts.into_iter();
    let facts = facts.filter_map(|(name, value)| Some(vec![name.to_owned(), value?]));
    let header = ["COPY", "KIND", "STATE", "SINCE", "LOCATION"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    rows.extend(object.copies.iter().map(|copy| {
        let since = copy.since.as_deref().unwrap_or("-");
        let (kind, state) = (copy.kind.to_string(), copy.state.to_string());
        let cells = [&copy.place, &kind, &state, since, &copy.location];
        cells.map(str::to_owned).to_vec()
    }));
    let facts = render::table(&facts.collect::<Vec<_>>());
    format!("{facts}\n{}", render::table(&rows))
}
