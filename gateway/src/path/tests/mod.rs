//! Tests of the data path over nodes and metadata in memory.

mod classes;
mod failures;
mod filter;
mod memory;
mod missing;
mod objects;
mod owners;
mod pacing;
mod pipeline;
mod random;
mod slow;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::{Conditions, KeyOp, KeyReply, NewObject, WriteRequest};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::query::BlobAt;
use enfilade_meta::api::record::{Attributes, Blob, Content, Place};
use enfilade_meta::api::root::{Addresses, BootstrapParams, RootCommand, RootReply};
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::env::Env;
use enfilade_meta::testing::{FaultyMetadata, pace};
pub(crate) use enfilade_placement::seed::noise;
use enfilade_placement::{
    BucketId, ChainId, ClusterId, DriveId, EnclosureId, Generation, Incarnation, Profile,
    RequestId, Stamp, Volume,
};
use enfilade_storage_node::api::append::{AppendHeader, AppendRequest, FragmentHeader};
use enfilade_storage_node::api::read::{FragmentRange, ReadRequest};
use enfilade_storage_node::api::{Owner, ShardClient};
use enfilade_storage_node::client::memory::MemoryNodes;
use enfilade_storage_node::erasure::checksum::fragment_checksums;
use futures::{StreamExt, TryStreamExt, stream};

use super::DataPath;
use super::types::{Body, ReadContent, ReadError, WriteBody, WriteError, Written};
use crate::path::settings::{PathSettings, ViewSettings};
use crate::path::view::View;

/// Enclosures with one drive each, volumes over them, and a data path.
pub(crate) struct Cluster {
    pub(crate) nodes: Arc<MemoryNodes>,
    pub(crate) metadata: Arc<FaultyMetadata>,
    pub(crate) view: Arc<View>,
    pub(crate) path: DataPath,
    pub(crate) profile: Profile,
    drives: Vec<DriveId>,
    env: Env,
    bucket: BucketId,
}

impl Cluster {
    /// A cluster without volumes. Times and sizes are small, so that few bytes go every way.
    pub(crate) async fn bare(
        profile: Profile,
        enclosures: u32,
        change: impl FnOnce(&mut PathSettings),
    ) -> Self {
        pace();
        let env = Env::seeded(7);
        let cluster = ClusterId::new(3);
        let birth = BootstrapParams {
            cluster,
            profile,
            volume_target: 1 << 40,
            open_volumes: 4,
            replicas: vec![EnclosureId::new(1)],
        };
        let metadata = Arc::new(FaultyMetadata::around(
            MemoryMetadata::born(birth, env.clone()),
            env.clone(),
        ));
        let nodes = Arc::new(MemoryNodes::new(
            cluster,
            Incarnation::new(1),
            enclosures,
            1,
        ));
        let view = View::start(ViewSettings::default(), env.clone(), metadata.clone());
        let mut settings = PathSettings {
            run_bytes: 4 * u64::from(profile.unit()),
            read_bytes: 3 * u64::from(profile.unit()),
            ..PathSettings::default()
        };
        change(&mut settings);
        let path = DataPath::new(
            settings,
            env.clone(),
            metadata.clone(),
            nodes.clone(),
            view.clone(),
        );
        let drives = nodes.topology().drives.keys().copied().collect();
        let bucket = BucketId::new(1);
        let mut made = Self {
            nodes,
            metadata,
            view,
            path,
            profile,
            drives,
            env,
            bucket,
        };
        made.enter_drives().await;
        made.view.refresh().await.unwrap();
        made
    }

    /// A cluster with a volume that begins at each enclosure.
    pub(crate) async fn start(
        profile: Profile,
        enclosures: u32,
        change: impl FnOnce(&mut PathSettings),
    ) -> Self {
        let cluster = Self::bare(profile, enclosures, change).await;
        for first in 0..enclosures as usize {
            cluster.open(first, &[]).await;
        }
        cluster.view.refresh().await.unwrap();
        cluster
    }

    async fn enter_drives(&mut self) {
        for drive in self.nodes.topology().drives.values() {
            let join = RootCommand::JoinEnclosure {
                id: Some(drive.enclosure),
                chain: ChainId::new(1),
                addresses: Addresses::default(),
            };
            self.root(join).await;
            let attach = RootCommand::AttachDrive {
                drive: drive.id,
                enclosure: drive.enclosure,
                slot: drive.slot,
                capacity: drive.capacity,
                generation: Generation::new(0),
            };
            self.root(attach).await;
        }
        let (name, owner) = ("bucket".to_owned(), "me".to_owned());
        let create = RootCommand::CreateBucket {
            name,
            owner,
            created_ms: 0,
        };
        let RootReply::Bucket(bucket) = self.root(create).await else {
            panic!("no bucket")
        };
        self.bucket = bucket.id;
    }

    /// Makes the metadata service describe a volume differently.
    pub(crate) fn report_moved(&self, moved: Volume) {
        self.metadata.rewrite(move |call, answer| {
            if let (Call::Volumes(_), Ok(Answer::Volumes(volumes))) = (call, answer) {
                let same = volumes.iter_mut().filter(|volume| volume.id == moved.id);
                same.for_each(|volume| volume.clone_from(&moved));
            }
        });
    }

    /// Makes the metadata service return these parts, and their inline bytes, for every object.
    pub(crate) fn report_parts(&self, rows: Vec<BlobAt>, inline: Vec<Bytes>) {
        self.metadata.rewrite(move |call, answer| match *call {
            Call::Blobs { offset, limit, .. } => {
                let after = rows.iter().filter(|row| row.offset + row.blob.len > offset);
                // Pages of their own size, as a server may choose them.
                let page = after.take(limit.min(3) as usize).cloned().collect();
                *answer = Ok(Answer::Blobs(page));
            }
            Call::Inline { blob, .. } => {
                let part = rows.iter().position(|row| row.blob.id == blob);
                *answer = Ok(Answer::Inline(part.map(|part| inline[part].clone())));
            }
            _ => {}
        });
    }

    pub(crate) async fn root(&self, command: RootCommand) -> RootReply {
        let request = RequestId::new(self.env.random.next_u128());
        self.metadata
            .inner
            .root(request, command)
            .await
            .unwrap()
            .unwrap()
    }

    /// Opens a volume: member `i` is in enclosure `first + i`, around; some members are vacant.
    pub(crate) async fn open(&self, first: usize, vacant: &[usize]) -> Volume {
        let member = |index: usize| {
            let drive = self.drives[(first + index) % self.drives.len()];
            (!vacant.contains(&index)).then_some(drive)
        };
        let members = (0..self.profile.width()).map(member).collect();
        let profile = self.profile;
        let open = RootCommand::OpenVolume {
            profile,
            members,
            violation: false,
        };
        match self.root(open).await {
            RootReply::Volume(volume) => volume,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn key(&self, key: &str) -> ObjectKey {
        ObjectKey::new(self.bucket, key)
    }

    pub(crate) fn body(&self, key: &str, body: Body) -> WriteBody {
        let owner = Owner {
            at: self.key(key),
            upload: None,
        };
        WriteBody {
            owner,
            body,
            len: None,
            len_max: 1 << 40,
            digest: None,
            md5: true,
        }
    }

    /// Writes bytes that come in pieces of this size.
    pub(crate) async fn write(&self, bytes: &[u8], piece: usize) -> Result<Written, WriteError> {
        let mut body = self.body("key", pieces(bytes, piece));
        body.len = Some(bytes.len() as u64);
        self.path.write(body).await
    }

    /// Names a blob by a record, as the S3 front does.
    pub(crate) async fn commit(&self, key: &str, written: &Written) -> ReadContent {
        let object = NewObject {
            etag: hex::encode(written.md5.unwrap()),
            modified_ms: 0,
            attributes: Attributes::default(),
            checksum: None,
            blob: written.blob.clone(),
            inline: written.inline.clone(),
        };
        let request = WriteRequest {
            request: written.blob.id.into(),
            bucket: self.bucket,
            revision: 1,
            key: key.to_owned(),
            op: KeyOp::Put {
                object,
                conditions: Conditions::default(),
            },
        };
        let reply = self.metadata.write(request).await.unwrap().unwrap();
        let KeyReply::Put { .. } = reply else {
            panic!("{reply:?}")
        };
        self.path.committed(&written.blob);
        self.metadata
            .object(&self.key(key), None)
            .await
            .unwrap()
            .unwrap()
            .into()
    }

    pub(crate) async fn read(
        &self,
        content: &ReadContent,
        range: Range<u64>,
    ) -> Result<Vec<u8>, ReadError> {
        let stream = self
            .path
            .read(self.key("key"), content.clone(), range)
            .await?;
        let chunks: Vec<Bytes> = stream.try_collect().await?;
        Ok(chunks.concat())
    }

    /// The volume of a blob's first extent.
    pub(crate) async fn volume_of(&self, blob: &Blob) -> Volume {
        let Place::Striped { extents, .. } = &blob.place else {
            panic!("inline")
        };
        let volume = self.view.volume(extents[0].volume).await.unwrap().unwrap();
        (*volume).clone()
    }

    /// Copies the fragments of a blob from one member to where it is under another epoch.
    pub(crate) async fn copy_shard(&self, from: &Volume, to: &Volume, member: usize, blob: &Blob) {
        let shape = self.path.shape_of(blob).unwrap();
        let stripes = u32::try_from(blob.len.div_ceil(shape.stripe_len())).unwrap();
        for stripe in 0..stripes {
            let len = shape.unit_at(stripe, blob.len);
            let ranges = vec![FragmentRange {
                stripe,
                offset: 0,
                len,
            }];
            let at = self.nodes.address(from, member);
            let node = self.nodes.at(self.enclosure(from, member));
            let request = ReadRequest::get(at, blob.id, ranges);
            let bytes = node.read(request).await.unwrap().remove(0).unwrap();
            let seed = shape.seed(to.id, stripe, member);
            let checksums = fragment_checksums(seed, &bytes).collect();
            let header = AppendHeader {
                at: self.nodes.address(to, member),
                blob: blob.id,
                first_stripe: stripe,
                fragments: vec![FragmentHeader { len, checksums }],
                owner: None,
                committed: Vec::new(),
            };
            let node = self.nodes.at(self.enclosure(to, member));
            node.append(AppendRequest {
                header,
                fragments: vec![bytes],
            })
            .await
            .unwrap();
        }
    }

    /// The enclosure of a member, as [`MemoryNodes::at`] counts.
    pub(crate) fn enclosure(&self, volume: &Volume, member: usize) -> u32 {
        let drive = volume.members[member].unwrap();
        self.nodes.topology().drives[&drive].enclosure.get()
    }
}

/// A blob that a record might name.
pub(crate) fn content(written: &Written) -> ReadContent {
    ReadContent {
        stamp: Stamp::new(1),
        content: Content::Blobs(vec![written.blob.clone()]),
        inline: written.inline.clone(),
    }
}

/// Bytes as a body in pieces.
pub(crate) fn pieces(bytes: &[u8], piece: usize) -> Body {
    let pieces = bytes
        .chunks(piece.max(1))
        .map(|piece| Ok(Bytes::copy_from_slice(piece)));
    stream::iter(pieces.collect::<Vec<_>>()).boxed()
}

/// A profile with small units.
pub(crate) fn profile(text: &str) -> Profile {
    text.parse::<Profile>().unwrap().with_unit(4096).unwrap()
}
