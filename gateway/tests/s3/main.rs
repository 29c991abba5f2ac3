//! The S3 front through its real HTTP stack, over the in-memory twins of metadata and nodes.

mod accounts;
mod acls;
mod buckets;
mod conditions;
mod configurations;
mod copies;
mod digests;
mod encryption;
mod faults;
mod forms;
mod listing;
mod lock;
mod multipart;
mod objects;
mod outcomes;
mod policies;
mod presigned;
mod requests;
mod signatures;
mod sts;
mod support;
mod versions;
mod xml;
