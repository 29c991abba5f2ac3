//! Warnings about jobs that are unlikely to do what their operator expects.

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::{BucketStorage, ClassCatalog};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::search::Filter;
use enfilade_placement::BucketId;
use enfilade_placement::units::ByteSize;

use super::catalog::Job;
use super::room::free_bytes;
use super::state::printable;
use super::{JobSpec, MoveAction};
use crate::store::remotes;
use crate::store::rules::lifecycle;
use crate::store::rules::tiering::Policy;

/// The warnings that follow from a job's definition.
pub(super) fn of_spec(spec: &JobSpec, documents: &Documents) -> Vec<String> {
    let offline = |tier: Option<_>| remotes::by_id(documents, tier?)?.offline_warning();
    let mut warnings = Vec::new();
    match spec {
        JobSpec::Move {
            bucket,
            prefix,
            condition,
            action,
            tier,
            ..
        } => {
            let filter = condition.as_ref().and_then(|it| Filter::new(it).ok());
            warnings.extend(filter.iter().flat_map(Filter::warnings));
            warnings.extend(match action {
                MoveAction::Premigrate => None,
                MoveAction::Migrate => offline(*tier),
                MoveAction::Recall => undoing_rule(documents, *bucket, prefix),
            });
        }
        JobSpec::SpillPreview { tier, .. } => warnings.extend(offline(*tier)),
        _ => {}
    }
    warnings
}

/// Names a rule that may migrate the versions under a prefix once their recall has ended.
fn undoing_rule(documents: &Documents, bucket: BucketId, prefix: &str) -> Option<String> {
    let policy = Policy::load(documents, bucket).ok()?;
    let below = policy.rules.keys().filter(|it| it.starts_with(prefix));
    let keys = below.map(String::as_str).chain([prefix]);
    let mut rules = keys
        .filter(|key| !policy.keeps_local(key))
        .filter_map(|key| policy.entry_for(key));
    let by_age =
        rules.find(|(_, it)| it.tier.is_some() && it.after_seconds.or(it.idle_seconds).is_some());
    let is_tier = |name: &str| !matches!(remotes::by_name(documents, name), Ok(None));
    let rule = match by_age {
        Some((prefix, _)) => format!("the tiering rule for the prefix \"{}\"", printable(prefix)),
        None if !policy.keeps_local(prefix)
            && lifecycle::transitions(documents, bucket, is_tier) =>
        {
            "a lifecycle rule".to_owned()
        }
        None => return None,
    };
    Some(format!(
        "{rule} may migrate this data again when the recall has ended; keep it local with \
         `enfilade tier pin`"
    ))
}

/// Tells if the data that the dry run of a recall has counted does not fit.
pub(super) async fn lack_of_space(
    metadata: &dyn MetadataClient,
    root: &RootView,
    documents: &Documents,
    job: &Job,
) -> Result<Option<String>, MetadataError> {
    let (
        JobSpec::Move {
            bucket,
            action: MoveAction::Recall,
            dry_run: true,
            ..
        },
        Some(profile),
    ) = (&job.record.spec, root.profile)
    else {
        return Ok(None);
    };
    let catalog = ClassCatalog::new(documents, profile);
    let settings = match BucketStorage::of(documents, *bucket) {
        Ok(settings) => settings,
        Err(error) => return Ok(Some(error.to_string())),
    };
    let class = catalog.get(settings.class_name());
    let kind = class.unwrap_or(catalog.default_class()).kind();
    let (needed, free) = (
        job.record.progress.bytes,
        free_bytes(metadata, (root, &catalog), kind).await?,
    );
    Ok((needed > free).then(|| {
        let [needed, free] = [needed, free].map(ByteSize::bytes);
        format!("it needs {needed}, and only {free} are free; the recall would wait for space")
    }))
}
