//! `enfilade class`: manages storage classes.

mod widen;

use anyhow::Result;
use clap::{ArgGroup, Args, Subcommand};
use enfilade_admin::model::classes::{
    AddClass, ClassInfo, ClassList, ClassSuggestion, Intent, SetClass,
};
use enfilade_host::plural::counted;
use enfilade_meta::api::class::Compression;
use enfilade_placement::Profile;
use enfilade_placement::units::ByteSize;

use crate::AdminArgs;
use crate::commands::{client, print, show};
use crate::identity::item;
use crate::render::table;

/// Subcommands of `class`.
#[derive(Debug, Subcommand)]
pub enum ClassCommand {
    /// Adds a class with a profile, or chooses the profile from an intent.
    Add(AddArgs),
    /// Lists the classes with their protection and space, and the pools of labelled drives.
    List(AdminArgs),
    /// Shows a class, and whether it meets its intent.
    Show(NameArgs),
    /// Changes the intent or the compression of a class. Its profile and pool never change.
    Set(SetArgs),
    /// Removes a class that no bucket or rule names. The objects in it stay readable.
    Remove(NameArgs),
    /// Replaces the default class by one with a cheaper code, and converts its buckets online.
    ///
    /// New buckets get it too. Clients keep seeing the storage class STANDARD.
    Widen(widen::WidenArgs),
}

/// The flags that state an intent.
#[derive(Debug, Clone, Args)]
pub(crate) struct IntentArgs {
    /// Number of enclosures that may be lost at once.
    #[arg(long, value_name = "N")]
    survive_enclosures: Option<u8>,
    /// Minimum annual durability: 11 is 99.999999999 %.
    #[arg(long, value_name = "N")]
    nines: Option<u8>,
    /// Maximum ratio of raw to stored bytes, such as 1.4.
    #[arg(long, value_name = "RATIO", value_parser = ratio)]
    max_overhead: Option<f64>,
}

/// Flags of `class add`.
#[derive(Debug, Clone, Args)]
pub struct AddArgs {
    /// Name of the class, as clients send it in x-amz-storage-class.
    name: String,
    /// Erasure code, as data+parity fragments [default: from the intent, or else the cluster's].
    #[arg(long, value_name = "K+M")]
    profile: Option<Profile>,
    #[command(flatten)]
    intent: IntentArgs,
    /// Uses only the drives with this label [default: all drives].
    #[arg(long, value_name = "LABEL")]
    pool: Option<String>,
    /// Compression of new objects [default: off].
    #[arg(long, value_name = "zstd|off")]
    compression: Option<Compression>,
    /// Shows the class without adding it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `class set`.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args([
    "survive_enclosures", "nines", "max_overhead", "clear_intent", "compression",
]))]
pub struct SetArgs {
    /// Name of the class.
    name: String,
    #[command(flatten)]
    intent: IntentArgs,
    /// Drops the parts of the intent that this command does not give.
    #[arg(long)]
    clear_intent: bool,
    /// Compression of new objects.
    #[arg(long, value_name = "zstd|off")]
    compression: Option<Compression>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of the commands that take only a class.
#[derive(Debug, Clone, Args)]
pub struct NameArgs {
    /// Name of the class.
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Parses a finite number. JSON would turn any other into `null`, which demands nothing.
fn ratio(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number: &f64| number.is_finite());
    number.ok_or_else(|| "expected a ratio such as 1.4".to_owned())
}

/// Runs `enfilade class`.
pub(crate) async fn run(command: &ClassCommand) -> Result<()> {
    match command {
        ClassCommand::Add(args) => add(args).await,
        ClassCommand::List(args) => show(args, "classes", format_list).await,
        ClassCommand::Show(args) => show(&args.admin, &item("classes", &args.name), details).await,
        ClassCommand::Set(args) => set(args).await,
        ClassCommand::Remove(args) => remove(args).await,
        ClassCommand::Widen(args) => widen::run(args).await,
    }
}

async fn add(args: &AddArgs) -> Result<()> {
    let request = AddClass {
        name: args.name.clone(),
        profile: args.profile.map(|profile| profile.to_string()),
        pool: args.pool.clone(),
        survive_enclosures: args.intent.survive_enclosures,
        nines: args.intent.nines,
        max_overhead: args.intent.max_overhead,
        compression: args.compression,
        dry_run: args.dry_run,
    };
    let class: ClassInfo = client(&args.admin)?.post("classes", &request).await?;
    let verb = if args.dry_run { "would add" } else { "added" };
    print(&args.admin, &class, || {
        let (name, profile) = (&class.name, &class.profile);
        format!(
            "{verb} class {name} with profile {profile}\n\n{}",
            details(&class)
        )
    })
}

async fn set(args: &SetArgs) -> Result<()> {
    let request = SetClass {
        survive_enclosures: args.intent.survive_enclosures,
        nines: args.intent.nines,
        max_overhead: args.intent.max_overhead,
        clear_intent: args.clear_intent,
        compression: args.compression,
    };
    let path = item("classes", &args.name);
    let class: ClassInfo = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &class, || details(&class))
}

async fn remove(args: &NameArgs) -> Result<()> {
    let path = format!("{}/remove", item("classes", &args.name));
    let request = serde_json::json!({});
    let class: ClassInfo = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &class, || {
        let kept = match class.stored_bytes {
            0 => "",
            _ => "; any objects in it stay readable and protected",
        };
        format!("removed class {}{kept}\n", class.name)
    })
}

fn size(bytes: u64) -> String {
    ByteSize::bytes(bytes).to_string()
}

fn state(class: &ClassInfo) -> &'static str {
    match (class.removed, class.writable, class.meets_intent) {
        (true, ..) => "removed",
        (_, false, _) => "NOT WRITABLE",
        (_, _, false) => "BELOW INTENT",
        _ => "ok",
    }
}

/// The table of classes in `class list` and `status`.
pub(crate) fn format_classes(classes: &[ClassInfo]) -> String {
    let header = "CLASS PROFILE OVERHEAD POOL COMPRESSION SURVIVES NINES STORED AVAILABLE STATE";
    let mut rows: Vec<Vec<String>> = vec![header.split(' ').map(str::to_owned).collect()];
    rows.extend(classes.iter().map(|class| {
        vec![
            class.name.clone(),
            class.profile.clone(),
            class.overhead.to_string(),
            class.pool.clone().unwrap_or_else(|| "-".to_owned()),
            class.compression.to_string(),
            class.survives_enclosures.to_string(),
            format!("{:.2}", class.nines),
            size(class.stored_bytes),
            size(class.available_bytes),
            state(class).to_owned(),
        ]
    }));
    let default = classes.iter().skip(1).find(|class| class.default);
    let note = |class: &ClassInfo| {
        format!(
            "{} is the default class; clients see it as STANDARD\n",
            class.name
        )
    };
    table(&rows) + &default.map(note).unwrap_or_default()
}

/// The suggestions in `class list` and `status`, each after an empty line.
pub(crate) fn format_suggestions(suggestions: &[ClassSuggestion]) -> String {
    let format = |one: &ClassSuggestion| {
        format!(
            "\nsuggestion: profile {} would raise the usable space of class {} from {} to {}, and \
             free about {}, with at least the same tolerance:\n  {}\n",
            one.profile,
            one.class,
            size(one.usable_bytes_before),
            size(one.usable_bytes_after),
            size(one.saved_bytes),
            one.commands.join("\n  ")
        )
    };
    suggestions.iter().map(format).collect()
}

fn format_list(list: &ClassList) -> String {
    let mut text = format_classes(&list.classes);
    if !list.pools.is_empty() {
        let header = ["POOL", "DRIVES", "ENCLOSURES", "CAPACITY", "USED"];
        let mut rows = vec![header.map(str::to_owned).to_vec()];
        rows.extend(list.pools.iter().map(|pool| {
            vec![
                pool.label.clone(),
                pool.drives.to_string(),
                pool.enclosures.to_string(),
                size(pool.raw_bytes),
                size(pool.used_bytes),
            ]
        }));
        text = format!("{text}\n{}", table(&rows));
    }
    for class in list.classes.iter().filter(|class| !class.removed) {
        let problems = class.problems.iter();
        text.extend(problems.map(|problem| format!("warning: class {} {problem}\n", class.name)));
    }
    text + &format_suggestions(&list.suggestions)
}

fn format_intent(intent: Intent) -> String {
    let survive = |count| format!("survive {}", counted(count, "enclosure", "enclosures"));
    let parts = [
        intent.survive_enclosures.map(survive),
        intent.nines.map(|nines| format!("{nines} nines")),
        (intent.max_overhead).map(|max| format!("overhead at most {max}")),
    ];
    listed(&parts.into_iter().flatten().collect::<Vec<_>>())
}

fn listed(items: &[String]) -> String {
    match items.is_empty() {
        true => "none".to_owned(),
        false => items.join(", "),
    }
}

fn details(class: &ClassInfo) -> String {
    let enclosures = |count| counted(count, "enclosure", "enclosures");
    let pool = class.pool.as_ref();
    let pool = pool.map_or(String::new(), |label| format!(" labelled {label}"));
    let lost = enclosures(class.survives_enclosures);
    let [stored, available, usable] = [
        class.stored_bytes,
        class.available_bytes,
        class.usable_bytes,
    ]
    .map(size);
    let mut rows = vec![
        ("class", class.name.clone()),
        ("state", state(class).to_owned()),
        (
            "profile",
            format!("{}, overhead {}", class.profile, class.overhead),
        ),
        (
            "drives",
            format!("{}{pool} in {}", class.drives, enclosures(class.enclosures)),
        ),
        ("compression", class.compression.to_string()),
        ("intent", format_intent(class.intent)),
        (
            "protection",
            format!(
                "survives the loss of {lost}; {:.2} nines per year",
                class.nines
            ),
        ),
        (
            "space",
            format!("{stored} stored, {available} available of {usable}"),
        ),
        ("buckets", listed(&class.buckets)),
    ];
    rows.extend(
        class
            .problems
            .iter()
            .map(|text| ("warning", format!("it {text}"))),
    );
    rows.extend(class.notes.iter().map(|text| ("note", text.clone())));
    let rows = rows
        .into_iter()
        .map(|(name, text)| vec![name.to_owned(), text]);
    table(&rows.collect::<Vec<_>>())
}
