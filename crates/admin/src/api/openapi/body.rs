//! Finds the schemas of a route's bodies in the type of its handler.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::response::Response;
use enfilade_gateway::search::SearchRequest;
use enfilade_gateway::tiering::rules::Allowance;
use enfilade_host::activity::model as activity;
use enfilade_host::transport::policy::Progress;
use enfilade_iam::Account;
use enfilade_placement::Topology;
use http::Uri;
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

use crate::api::cluster::status::{RotateToken, SwitchTls};
use crate::api::error::AdminError;
use crate::api::extract::{Cluster, Json, Param, RawBody};
use crate::keyring::file::KeyFile;
use crate::model::{
    self, bucket_settings, classes, doctor, extents, identity, import, inline, jobs, join, keyring,
    nas, qos, quotas, recovery, remotes, replication, subject, survey, tier_audit, tier_moves,
    tiering, traffic,
};

/// The named schemas of the description.
pub(in crate::api) type Schemas = BTreeMap<String, RefOr<Schema>>;

/// Returns the schema of a body, and adds the schemas that it refers to.
pub(in crate::api) type Describe = fn(&mut Schemas) -> Value;

/// A JSON body.
pub(in crate::api) trait Body {
    /// See [`Describe`].
    fn describe(schemas: &mut Schemas) -> Value;
}

/// Implements [`Body`] by a type's own schema. A blanket implementation would exclude lists.
macro_rules! bodies {
    ($($body:ty),* $(,)?) => {$(
        impl Body for $body {
            fn describe(schemas: &mut Schemas) -> Value {
                reference::<$body>(schemas)
            }
        }
    )*};
}

bodies! {
    activity::Recent, activity::RecentQuery, activity::Top, activity::TopQuery,
    bucket_settings::BucketSettings, bucket_settings::Estimate, bucket_settings::EstimateRequest,
    bucket_settings::RollbackRequest,
    bucket_settings::SetBucket, classes::AddClass, classes::ClassInfo, classes::ClassList,
    classes::LabelledDrives, classes::SetClass, classes::SetLabel, classes::WidenClass,
    classes::Widening, doctor::Diagnosis,
    extents::ExtentsRequest, extents::Page, model::buckets::search::SearchPage, identity::AddKey,
    identity::AddOidcProvider, identity::AddPolicy, identity::AddRole, identity::AddUser,
    identity::ChangeMembers, identity::Explain, identity::Explanation, identity::Group,
    identity::IdentityChanges, identity::ImportIdentities,
    identity::Holder, identity::IssuedKey, identity::Key, identity::Name, identity::OidcProvider,
    identity::Policy, identity::Role, identity::User, import::ImportRequest,
    import::CutOverRequest, import::ImportPass, import::ImportState, import::PassRequest,
    import::VersionMap, import::VersionMapRequest,
    inline::InlineMoveRequest, join::IssuedJoinToken, join::JoinTokenRequest,
    join::JoinTokenInfo,
    keyring::ExportRequest, keyring::KeyList,
    keyring::KeyringStatus, keyring::KmsKey, model::AddEnclosure, model::BucketAccess,
    model::BucketUsage, model::Drive, model::Enclosure, model::EnclosureResponse, model::ErrorBody,
    model::Fault, model::Group, model::MoveReplica, model::MoveRequest, model::MoveResponse,
    model::Moves, model::ReplaceDrive, model::ReplicaMoveResponse, model::SetReplicas,
    model::SplitPartition, model::SplitResponse, model::Status, model::StopEnclosure,
    model::TokenText, model::Tuning, model::Upgrade, model::Volume, qos::PolicyChange,
    qos::TenantName, qos::TenantPolicies, qos::TenantPolicy, quotas::Quota, quotas::SetQuota,
    nas::NasAddresses, nas::NasBackup, nas::NasChanges, nas::NasContact, nas::NasPresence,
    nas::NasReport, model::growth::CapacitySample,
    nas::NasRequest, nas::NasServer, nas::NasVolume,
    recovery::FinishRequest, recovery::GonePage, recovery::NewerPage, recovery::NewerRequest,
    recovery::Recovery, remotes::Claim, remotes::ClaimRequest, remotes::RemoteJson,
    remotes::RemoteSettings, remotes::Removal, remotes::RemoveRequest, replication::BackfillRequest,
    replication::ReplicationStatus, replication::SetReplication, subject::SubjectName,
    survey::SurveyPage, tier_audit::Audit, tier_audit::AuditRequest, tier_audit::RecoverRequest,
    tier_moves::TierMoveRequest, tiering::ChangeRules, tiering::FindObject, tiering::ObjectCopies,
    tiering::Rules, tiering::RulesChanged, tiering::SetAllowance, tiering::SetWatermarks,
    model::events::EventList, model::service::BayLed, model::service::EnclosureList,
    model::service::LocateDrive, model::service::StopVerdict,
    tiering::Watermarks, traffic::Traffic, KeyFile, Progress, RotateToken, SwitchTls,
    model::security::Authorities, model::security::Forced, model::security::RootPasswordChange,
    model::security::RotateAuthority, model::security::SecurityChange,
    model::security::SecurityState, model::security::SetCertificate,
    model::security::SetRootPassword, model::security::SetVault,
    jobs::JobCosts, jobs::SetBudget,
    Account, Allowance, jobs::Job, jobs::AsideEntry, SearchRequest, Topology,
}

fn reference<T: ToSchema>(schemas: &mut Schemas) -> Value {
    let mut found = vec![(T::name().into_owned(), T::schema())];
    T::schemas(&mut found);
    add(schemas, found)
}

/// Adds schemas, and refers to the first.
fn add(schemas: &mut Schemas, found: Vec<(String, RefOr<Schema>)>) -> Value {
    let reference = json!({"$ref": format!("#/components/schemas/{}", found[0].0)});
    for (name, schema) in found {
        let is_unique = schemas.get(&name).is_none_or(|other| *other == schema);
        assert!(
            is_unique,
            "two schemas are named {name}: rename one with `#[schema(as = ..)]`"
        );
        schemas.insert(name, schema);
    }
    reference
}

impl<T: Body> Body for Vec<T> {
    fn describe(schemas: &mut Schemas) -> Value {
        json!({"type": "array", "items": T::describe(schemas)})
    }
}

impl<T: Body> Body for BTreeSet<T> {
    fn describe(schemas: &mut Schemas) -> Value {
        Vec::<T>::describe(schemas)
    }
}

impl Body for String {
    fn describe(_: &mut Schemas) -> Value {
        json!({"type": "string"})
    }
}

impl Body for Value {
    fn describe(_: &mut Schemas) -> Value {
        json!({"type": "object"})
    }
}

/// The result of a handler, or its last argument, which alone can read the request body.
pub(in crate::api) trait Payload {
    /// `None` unless it is a JSON body.
    const BODY: Option<Describe> = None;
}

impl<T: Body> Payload for Json<T> {
    const BODY: Option<Describe> = Some(T::describe);
}

impl<T: Payload> Payload for Result<T, AdminError> {
    const BODY: Option<Describe> = T::BODY;
}

impl<T> Payload for Param<T> {}
impl<T> Payload for State<T> {}
impl Payload for Cluster {}
impl Payload for http::request::Parts {}
impl Payload for RawBody {}
impl Payload for Response {}
impl Payload for Uri {}

/// The bodies of a handler with these arguments.
pub(in crate::api) trait Signature<Arguments> {
    const REQUEST: Option<Describe>;
    const RESPONSE: Option<Describe>;
}

impl<F: FnOnce() -> R, R: Future<Output: Payload>> Signature<()> for F {
    const REQUEST: Option<Describe> = None;
    const RESPONSE: Option<Describe> = <R::Output as Payload>::BODY;
}

macro_rules! signature {
    ($($first:ident),*) => {
        impl<F, R, $($first,)* Last: Payload> Signature<($($first,)* Last,)> for F
        where
            F: FnOnce($($first,)* Last) -> R,
            R: Future<Output: Payload>,
        {
            const REQUEST: Option<Describe> = Last::BODY;
            const RESPONSE: Option<Describe> = <R::Output as Payload>::BODY;
        }
    };
}

signature!();
signature!(A);
signature!(A, B);
signature!(A, B, C);
