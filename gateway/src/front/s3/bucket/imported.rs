//! Turns the configurations of an import's source into the documents that S3 requests would store.

use bytes::Bytes;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::{BODY_MAX, Documents};
use enfilade_remote::s3::S3Client;
use futures::future::BoxFuture;

use super::policy::BucketPolicy;
use super::public_access::PublicAccessBlock;
use crate::front::s3::cors::rules::Rules;
use crate::front::s3::tagging::BucketTags;
use crate::jobs::JobError;
use crate::store::quota::Quota;
use crate::store::remotes::{self, RemoteKind};
use crate::store::rules::lifecycle::{self, Lifecycle, MINIMUM_SIZES, parse};
use crate::store::subject::QUOTA;
use crate::store::text::xml::Element;
use crate::tasks::import::live::BucketSettings;
use crate::tasks::import::settings::{self, Setting};

/// Reads the configurations of the source of `bucket`, and names those that it cannot keep.
///
/// # Errors
/// `Retry` while the source is unavailable.
pub fn read_settings<'a>(
    client: &'a S3Client,
    bucket: &'a str,
    documents: &'a Documents,
) -> BoxFuture<'a, Result<BucketSettings, JobError>> {
    Box::pin(async move {
        let mut translator = Translator {
            bucket,
            documents,
            result: BucketSettings::default(),
        };
        for (setting, reading) in settings::read(client).await {
            match reading {
                Ok(body) => translator.add(setting, body),
                Err(failure) if failure.is_unavailable() => return Err(failure.error.into()),
                // An earlier pass may have stored what the source has revoked since.
                Err(failure) => {
                    translator.lose(format_args!("{}, if set: {failure}", setting.title()));
                    translator.add(setting, None);
                }
            }
        }
        Ok(translator.result)
    })
}

struct Translator<'a> {
    bucket: &'a str,
    documents: &'a Documents,
    result: BucketSettings,
}

/// The document to store, if any, or the cause why the setting is lost.
type Translated = Result<Option<Bytes>, String>;

impl Translator<'_> {
    fn lose(&mut self, what: impl std::fmt::Display) {
        let line = format!("bucket {}: {what}", self.bucket);
        self.result.not_kept.push(line);
    }

    fn add(&mut self, setting: Setting, body: Option<Bytes>) {
        let (kind, translated) = match setting {
            Setting::Policy => (BucketPolicy::KIND, body.map(|it| self.policy(&it))),
            Setting::Lifecycle => (Lifecycle::KIND, body.map(|it| self.lifecycle(&it))),
            Setting::Tags => (BucketTags::KIND, body.map(checked::<BucketTags>)),
            Setting::Cors => (Rules::KIND, body.map(checked::<Rules>)),
            Setting::PublicAccessBlock => (
                PublicAccessBlock::KIND,
                body.map(checked::<PublicAccessBlock>),
            ),
            Setting::Quota => (QUOTA, body.map(|it| quota(&it))),
            _ if body.is_some() => return self.lose(setting.title()),
            _ => return,
        };
        let stored = match translated.unwrap_or(Ok(None)) {
            Ok(Some(body)) if body.len() > BODY_MAX => Err(format!("it exceeds {BODY_MAX} bytes")),
            translated => translated,
        };
        if let Err(cause) = &stored {
            self.lose(format_args!("{}: {cause}", setting.title()));
        }
        self.result.documents.push((kind, stored.ok().flatten()));
    }

    fn policy(&mut self, json: &[u8]) -> Translated {
        let text = std::str::from_utf8(json).map_err(|_| "it is not UTF-8")?;
        let translation = enfilade_iam::minio::bucket_policy(self.bucket, text);
        self.result.not_kept.extend(translation.not_kept);
        let Some(text) = translation.policy else {
            return Ok(None);
        };
        let policy = BucketPolicy::parse(text.as_bytes())?.policy;
        (policy.check_bucket(self.bucket)).map_err(|error| error.to_string())?;
        Ok(Some(text.into()))
    }

    /// A rule with an unknown element is left out whole, because the element may narrow it.
    fn lifecycle(&mut self, xml: &[u8]) -> Translated {
        let root = Element::parse(xml, lifecycle::ROOT).map_err(|error| error.message)?;
        let mut rules = Vec::new();
        for (number, element) in (1..).zip(root.all("Rule")) {
            let id = element.optional("ID", Element::string).ok().flatten();
            let id = id.filter(|id| !id.is_empty());
            let id = id.unwrap_or_else(|| format!("imported-{number}"));
            let mut rule = match parse::checked_rule(element) {
                Ok(rule) => rule,
                Err(error) => {
                    self.lose(format_args!("the lifecycle rule {id:?}: {error}"));
                    continue;
                }
            };
            (rule.transitions).retain(|it| self.keeps_transition(&id, &it.storage_class));
            (rule.noncurrent_transitions).retain(|(_, tier)| self.keeps_transition(&id, tier));
            rule.id = id;
            rules.extend(parse::check_actions(&rule).is_ok().then_some(rule));
        }
        if rules.is_empty() {
            return Ok(None);
        }
        let minimum_size = MINIMUM_SIZES[0];
        let stored = Lifecycle {
            rules,
            minimum_size,
        }
        .stored();
        checked::<Lifecycle>(stored.map_err(|error| error.to_string())?.0)
    }

    fn keeps_transition(&mut self, rule: &str, tier: &str) -> bool {
        let remote = remotes::by_name(self.documents, tier).ok().flatten();
        let exists = remote.is_some_and(|it| it.kind == RemoteKind::Tier && !it.removing);
        if !exists {
            self.lose(format_args!(
                "the transition of the lifecycle rule {rule:?}: there is no tier {tier:?} here; \
                 add it with `enfilade tier add`"
            ));
        }
        exists
    }
}

fn checked<T: TypedDocument>(body: Bytes) -> Translated {
    T::parse(&body).map(|_| Some(body))
}

fn quota(decimal: &[u8]) -> Translated {
    let bytes = String::from_utf8_lossy(decimal).parse::<i64>();
    let quota = Quota {
        bytes: Some(bytes.map_err(|_| "it is too large")?.unsigned_abs()),
        objects: None,
    };
    let json = serde_json::to_vec(&quota).expect("a quota has only numbers");
    Ok(Some(json.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifecycle_rule_is_kept_whole_or_named() {
        let rule = |id: &str, actions: &str| {
            format!("<Rule><ID>{id}</ID><Status>Enabled</Status><Filter/>{actions}</Rule>")
        };
        let expiry = "<Expiration><Days>9</Days></Expiration>";
        let cold = "<Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition>";
        let rules = [
            rule("plain", expiry),
            rule("unknown", &format!("{expiry}<Except>logs/</Except>")),
            rule("both", &format!("{expiry}{cold}")),
            rule("moves", cold),
        ];
        let xml = format!("<{0}>{1}</{0}>", lifecycle::ROOT, rules.concat());
        let mut translator = Translator {
            bucket: "b",
            documents: &Documents::default(),
            result: BucketSettings::default(),
        };
        translator.add(Setting::Lifecycle, Some(xml.into()));
        translator.add(Setting::Tags, None);
        translator.add(Setting::Website, Some(Bytes::new()));
        let BucketSettings {
            documents,
            not_kept,
        } = translator.result;
        let stored = Lifecycle::parse(documents[0].1.as_ref().unwrap()).unwrap();
        let ids = Vec::from_iter(stored.rules.iter().map(|rule| rule.id.as_str()));
        assert_eq!(
            (ids, stored.storage_classes().count()),
            (vec!["plain", "both"], 0)
        );
        assert_eq!(documents[1..], [(BucketTags::KIND, None)]);
        assert_eq!(not_kept.len(), 4);
        for (line, name) in not_kept.iter().zip(["unknown", "both", "moves", "website"]) {
            assert!(
                line.starts_with("bucket b: ") && line.contains(name),
                "{line}"
            );
        }
    }
}
