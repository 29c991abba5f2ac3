//! Describes requests for the access log, before their reply lets the names change again.

use std::ffi::OsStr;
use std::path::PathBuf;

use fuser::{INodeNo, OpenAccMode, OpenFlags, Request};
use serde_json::{Value, json};

use super::Mount;
use super::attributes::Change;
use crate::audit::Event;
use crate::backing::{DEFAULT_ACL, Place};
use crate::filesystem::FileId;
use crate::rights::ACLS;

/// The user and the group of a request.
#[derive(Clone, Copy)]
pub(super) struct Caller(pub(super) u32, u32);

impl Caller {
    pub(super) fn of(request: &Request) -> Self {
        // Only an ID-mapped mount has no ids, and the volume does not allow one.
        let id = |id: Option<u32>| id.unwrap_or(u32::MAX);
        Self(id(request.uid()), id(request.gid()))
    }
}

/// A request that has succeeded.
pub(super) enum Access<'a> {
    Open(INodeNo, OpenFlags),
    Create(&'a Place, FileId),
    Delete(&'a Place, FileId),
    Rename(&'a Place, &'a Place, FileId),
    Truncate(INodeNo, u64),
    Change(INodeNo, &'a Change),
    Attribute(INodeNo, &'a OsStr),
}

impl Mount {
    fn path(&self, place: &Place) -> Option<PathBuf> {
        let folder = self.volume.backing.path_of(place.folder).ok()?;
        Some(folder.join(&place.name))
    }

    fn node_path(&self, id: FileId) -> Option<PathBuf> {
        match self.volume.nodes.place(id) {
            Some(place) => self.path(&place),
            None => {
                let found = self.volume.backing.find(id).ok();
                let folder = found.filter(|found| found.meta.is_dir())?;
                self.volume.backing.path_of(folder.id).ok()
            }
        }
    }

    pub(super) fn log(&self, Caller(user, group): Caller, access: Access<'_>) {
        let Some(audit) = &self.audit else {
            return;
        };
        let event = |operation, file, path, details| Event {
            time: self.volume.clock.now().into(),
            user,
            group,
            operation,
            file,
            path,
            to: None,
            details,
        };
        let named =
            |operation, place, id| event(operation, Some(id), self.path(place), Value::Null);
        let of_node = |operation, node, details| {
            let id = self.id(node).ok();
            event(operation, id, id.and_then(|id| self.node_path(id)), details)
        };
        audit.record(match access {
            Access::Open(node, flags) => {
                let access = match flags.acc_mode() {
                    OpenAccMode::O_RDONLY => "read",
                    OpenAccMode::O_WRONLY => "write",
                    OpenAccMode::O_RDWR => "read-write",
                };
                of_node("open", node, json!({"access": access}))
            }
            Access::Create(place, id) => named("create", place, id),
            Access::Delete(place, id) => named("delete", place, id),
            Access::Rename(from, to, id) => Event {
                to: self.path(to),
                ..named("rename", from, id)
            },
            Access::Truncate(node, size) => of_node("truncate", node, json!({"size": size})),
            Access::Change(_, it) if it.mode.or(it.user).or(it.group).is_none() => return,
            Access::Change(node, it) => {
                let mode = it.mode.map(|mode| format!("{:04o}", mode & 0o7777));
                let details = json!({"mode": mode, "owner": it.user, "group": it.group});
                of_node("permissions", node, details)
            }
            Access::Attribute(node, name) => {
                let mut acls = ACLS.into_iter().chain([DEFAULT_ACL]);
                let Some(acl) = acls.find(|acl| name == *acl) else {
                    return;
                };
                of_node("permissions", node, json!({"acl": acl}))
            }
        });
    }
}
