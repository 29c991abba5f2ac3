//! Finds the gateway's documents that do not parse.

use enfilade_meta::api::class::BucketStorage;
use enfilade_meta::api::document::{Documents, Unreadable};
use enfilade_meta::api::qos::QosPolicy;

use crate::path::watermarks::Watermarks;
use crate::store::identity::OidcProxy;
use crate::store::nas;
use crate::store::quota::Quota;
use crate::store::remotes::Remote;
use crate::store::rules::{
    Day, encryption, extraction, inline, lifecycle, notification, replication, tiering,
};
use crate::tasks::import::live;
use crate::tasks::tiering::rules::Allowance;
use crate::tasks::tiering::undone::RestoredUntil;

/// It parses every document, so it must not run on a runtime thread. The access settings and the
/// object lock of a bucket are left out: they are changed only by S3 requests, under their rules.
pub fn unreadable_documents(documents: &Documents) -> Vec<Unreadable> {
    let checks = [
        Documents::unreadable::<Allowance>,
        Documents::unreadable::<BucketStorage>,
        Documents::unreadable::<Day>,
        Documents::unreadable::<live::Record>,
        Documents::unreadable::<OidcProxy>,
        Documents::unreadable::<QosPolicy>,
        Documents::unreadable::<Quota>,
        Documents::unreadable::<Remote>,
        Documents::unreadable::<RestoredUntil>,
        Documents::unreadable::<Watermarks>,
        Documents::unreadable::<encryption::DefaultEncryption>,
        Documents::unreadable::<extraction::Setting>,
        Documents::unreadable::<inline::ColdDays>,
        Documents::unreadable::<lifecycle::Lifecycle>,
        Documents::unreadable::<nas::DataTiers>,
        Documents::unreadable::<nas::Volumes>,
        Documents::unreadable::<notification::Subscriptions>,
        Documents::unreadable::<replication::Rules>,
        Documents::unreadable::<tiering::Policy>,
    ];
    checks.iter().flat_map(|check| check(documents)).collect()
}
