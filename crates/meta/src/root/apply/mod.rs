//! Root command handlers, one file per command.

mod attach_drive;
mod begin_delete_bucket;
mod begin_moves;
mod cancel_moves;
mod close_faults;
mod create_bucket;
mod drain;
mod edit_documents;
mod end_delete_bucket;
mod flip_member;
mod if_bucket;
pub(super) mod init;
mod join_enclosure;
pub(super) mod ledger;
mod maintain;
mod members;
mod offer_partitions;
mod open_volume;
mod raise_level;
mod reconcile_drive;
mod refine_faults;
mod remove;
mod replace_drive;
mod replicas;
mod report_faults;
mod restore;
mod resume_volume;
mod seal_volume;
mod set_chain;
mod set_drive;
mod set_enclosure;
mod set_etag;
mod set_versioning;
mod split;
mod suspend_volume;
pub(super) mod tick;
mod tune;
mod volume_emptied;
mod volume_fenced;

use enfilade_placement::PoolId;

use crate::api::command::Versioning;
use crate::api::level::Level;
use crate::api::moves::Stage;
use crate::api::root::{RootCommand, RootEnvelope, RootRefusal, RootReply};

use super::state::{ApplyError, State};

/// Dispatches a command. After a refusal the caller discards all writes.
#[expect(clippy::too_many_lines, reason = "an arm a command")]
pub(super) fn command(
    state: &mut State<'_, '_>,
    envelope: &RootEnvelope,
) -> Result<RootReply, ApplyError> {
    restore::admit(state, &envelope.command)?;
    match &envelope.command {
        RootCommand::Init(_) | RootCommand::InitAt(..) => {
            Err(RootRefusal::Born(state.head.cluster).into())
        }
        RootCommand::Tick { .. } => Ok(RootReply::Done),
        RootCommand::JoinEnclosure {
            id,
            chain,
            addresses,
        } => join_enclosure::apply(state, *id, *chain, addresses),
        RootCommand::SetEnclosure { id, state: new } => set_enclosure::apply(state, *id, *new),
        RootCommand::AttachDrive {
            drive,
            enclosure,
            slot,
            capacity,
            generation,
        } => {
            let offer = attach_drive::Offer {
                drive: *drive,
                enclosure: *enclosure,
                slot: *slot,
                capacity: *capacity,
                generation: *generation,
            };
            attach_drive::apply(state, &offer, envelope.request)
        }
        RootCommand::SetDrive { drive, state: new } => set_drive::apply(state, *drive, *new),
        RootCommand::ReconcileDrive { drive, generation } => {
            reconcile_drive::apply(state, *drive, *generation)
        }
        RootCommand::ReplaceDrive { old, new } => replace_drive::apply(state, *old, *new),
        RootCommand::BeginMoves(orders) => begin_moves::apply(state, orders),
        RootCommand::FlipMember(flip) => flip_member::apply(state, flip),
        RootCommand::EndMoves(intents) => cancel_moves::apply(state, intents, Stage::Check),
        RootCommand::CancelMoves(intents) => cancel_moves::apply(state, intents, Stage::Make),
        RootCommand::PauseMoves(paused) => Ok(state.pause_moves(*paused)),
        RootCommand::NotePlan(note) => Ok(state.note_plan(*note)),
        RootCommand::Drain { subject, on } => drain::apply(state, *subject, *on),
        RootCommand::Maintain { id, for_ms } => maintain::apply(state, *id, *for_ms),
        RootCommand::Remove(subject) => remove::apply(state, *subject),
        RootCommand::Tune(tuning) => tune::apply(state, tuning),
        RootCommand::BeginReplicas {
            group,
            from,
            to,
            replaces,
            placed,
        } => {
            let begun = replicas::begin(state, *group, from, to, *replaces)?;
            replicas::place(state, *group, from, to, *placed)?;
            Ok(begun)
        }
        RootCommand::EndReplicas { group, change } => replicas::end(state, *group, *change),
        RootCommand::ReplicaCleared {
            group,
            enclosure,
            change,
        } => replicas::cleared(state, *group, *enclosure, *change),
        RootCommand::SetReplicas { most } => Ok(state.set_replicas_most(*most)),
        RootCommand::JudgeEnclosure { id, from, to } => {
            set_enclosure::judged(state, *id, *from, *to)
        }
        RootCommand::EndMaintenance { id, until } => maintain::end(state, *id, *until),
        RootCommand::OpenVolume {
            profile,
            members,
            violation,
        } => open_volume::apply(state, PoolId::ANY, *profile, members, *violation),
        RootCommand::OpenPoolVolume {
            pool,
            profile,
            members,
            violation,
        } => open_volume::apply(state, *pool, *profile, members, *violation),
        RootCommand::SuspendVolume { volume, epoch } => {
            suspend_volume::apply(state, *volume, *epoch)
        }
        RootCommand::ResumeVolume { volume, epoch } => resume_volume::apply(state, *volume, *epoch),
        RootCommand::SealVolume { volume, epoch } => seal_volume::apply(state, *volume, *epoch),
        RootCommand::VolumeFenced {
            volume,
            epoch,
            member,
            bytes,
        } => volume_fenced::apply(state, *volume, *epoch, *member, *bytes),
        RootCommand::VolumeEmptied {
            volume,
            epoch,
            member,
        } => volume_emptied::apply(state, *volume, *epoch, *member),
        RootCommand::CreateBucket {
            name,
            owner,
            created_ms,
        } => create_bucket::apply(state, name, owner, *created_ms, Versioning::Off, &[]),
        RootCommand::BeginDeleteBucket { name } => begin_delete_bucket::apply(state, name),
        RootCommand::EndDeleteBucket {
            bucket,
            revision,
            empty,
        } => end_delete_bucket::apply(state, *bucket, *revision, *empty),
        RootCommand::ReportFaults(faults) => report_faults::apply(state, faults),
        RootCommand::CloseFaults { rows, drives } => close_faults::apply(state, rows, drives),
        RootCommand::RefineFaults {
            volume,
            member,
            drive,
            ranges,
        } => refine_faults::apply(state, (*volume, *member), *drive, ranges),
        RootCommand::SetEtag { name, etag } => set_etag::apply(state, name, *etag),
        RootCommand::SetVersioning { name, versioning } => {
            set_versioning::begin(state, name, *versioning)
        }
        RootCommand::RenewBucket { bucket, revision } => {
            set_versioning::renew(state, *bucket, *revision)
        }
        RootCommand::EndSetVersioning { bucket, revision } => {
            set_versioning::end(state, *bucket, *revision)
        }
        RootCommand::BeginSplit {
            partition,
            epoch,
            at,
        } => split::begin(state, *partition, *epoch, at),
        RootCommand::EndSplit { partition, split } => split::end(state, *partition, *split),
        RootCommand::NoteRoom { tight } => Ok(state.note_room(*tight)),
        RootCommand::RaiseLevel { to } => raise_level::apply(state, *to),
        RootCommand::ReachFloor => raise_level::apply(state, Level::FOURTH),
        RootCommand::ReportShards(report) => restore::report(state, report),
        RootCommand::OfferPartitions {
            enclosure,
            offers,
            complete,
        } => offer_partitions::apply(state, *enclosure, offers, *complete),
        RootCommand::AdoptVolumes(volumes) => restore::adopt_volumes(state, volumes),
        RootCommand::SkipBucketIds(count) => Ok(state.skip_bucket_ids(*count)),
        RootCommand::EndRecovery { without } => restore::end(state, without),
        RootCommand::EndRetention => restore::end_retention(state),
        RootCommand::ForgetRecovery => restore::forget(state),
        RootCommand::SetChain { id, closed } => set_chain::apply(state, *id, *closed),
        RootCommand::OrderChain { id, enclosures } => set_chain::order(state, *id, enclosures),
        RootCommand::EditDocuments { edits, expected } => {
            edit_documents::apply(state, edits, *expected)
        }
        RootCommand::CreateBucketWith {
            name,
            owner,
            created_ms,
            versioning,
            documents,
        } => create_bucket::apply(state, name, owner, *created_ms, *versioning, documents),
        RootCommand::IfBucket { name, id, command } => if_bucket::apply(state, name, *id, command),
    }
}
