//! The tiering fixture with three storage classes.

use std::collections::BTreeSet;
use std::time::Duration;

use enfilade_meta::api::class::{Class, Compression};
use enfilade_placement::{PoolId, VolumeKind};

use crate::support::classes::kinds_of;
use crate::support::client::{Call, call};
use crate::support::cluster::Cluster;
use crate::tiering::fixture::Fixture;

pub(super) const CLASS: &str = "x-amz-storage-class";

/// A length that is stored in volumes, and that lifecycle rules transition.
pub(super) const LEN: usize = 200 << 10;

/// `FAST` has a pool of its own, and `PACKED` compresses.
pub(super) fn class(name: &str) -> Class {
    let (profile, pool, compression) = match name {
        "STANDARD" => ("4+2", PoolId::ANY, Compression::Off),
        "FAST" => ("2+2", PoolId::new(1), Compression::Off),
        "SLOW" => ("4+1", PoolId::ANY, Compression::Off),
        "PACKED" => ("3+2", PoolId::ANY, Compression::Zstd),
        _ => panic!("there is no class {name}"),
    };
    Class {
        compression,
        ..Class::new(name, profile.parse().unwrap(), pool)
    }
}

pub(super) fn kinds(name: &str) -> BTreeSet<VolumeKind> {
    BTreeSet::from([class(name).kind()])
}

/// A lifecycle configuration of the bucket with one rule for all keys.
pub(super) fn lifecycle(actions: &str) -> Call {
    let rule = format!("<Rule><Filter></Filter><Status>Enabled</Status>{actions}</Rule>");
    let xml = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
    call("PUT", "/data").query("lifecycle", "").body(xml)
}

/// A transition of current versions that is due.
pub(super) fn transition(class: &str) -> String {
    let date = "<Date>2020-01-01T00:00:00Z</Date>";
    format!("<Transition>{date}<StorageClass>{class}</StorageClass></Transition>")
}

impl Fixture {
    /// The view's lease is short, because a conversion first waits for one.
    pub(super) async fn with_classes() -> Self {
        let cluster = Cluster::with(|settings| {
            settings.view.lease = Duration::from_secs(1);
            settings.view.poll = Duration::from_millis(100);
        });
        let fixture = Self::on(cluster.await).await;
        for name in ["FAST", "SLOW", "PACKED"] {
            fixture.cluster.open_class(&class(name)).await;
        }
        fixture
    }

    pub(super) async fn set_bucket_class(&self, name: &str) {
        let class = (name != "STANDARD").then(|| name.to_owned());
        (self.cluster.set_storage("data", |it| it.class = class)).await;
    }

    pub(super) async fn remove_class(&self, name: &str) {
        let mut class = class(name);
        class.removed = true;
        self.cluster.edit(vec![class.put()]).await;
    }

    pub(super) async fn keep_versions(&self) {
        let xml = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        let enable = call("PUT", "/data").query("versioning", "").body(xml);
        self.client.send(enable).await.expect(200);
    }

    /// Writes [`LEN`] bytes. An empty `class` names none.
    pub(super) async fn put_in(&self, key: &str, class: &str) {
        let put = call("PUT", &format!("/data/{key}")).header(CLASS, class);
        self.client.send(put.body(vec![7; LEN])).await.expect(200);
    }

    /// The classes of all versions, in the order of a listing.
    pub(super) async fn listed_classes(&self) -> Vec<String> {
        let list = call("GET", "/data").query("versions", "");
        let listing = self.client.send(list).await.expect(200);
        listing.elements("StorageClass")
    }

    /// Asserts the class that a key reports, the volumes that store it, and the class's origin.
    pub(super) async fn assert_in(&self, key: &str, name: &str, chosen: bool) {
        let head = self.client.head(&format!("/data/{key}")).await.expect(200);
        let header = if name == "STANDARD" { "" } else { name };
        assert_eq!(head.header(CLASS), header, "{key}");
        let record = self.record(key).await;
        assert_eq!(kinds_of(&record), kinds(name), "{key}");
        let class = record.extensions().class();
        assert_eq!(class.is_some_and(|class| class.chosen), chosen, "{key}");
    }
}
