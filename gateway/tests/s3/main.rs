//! The S3 front through its real HTTP stack, over the in-memory twins of metadata and nodes.

mod buckets;
mod conditions;
mod digests;
mod faults;
mod listing;
mod multipart;
mod objects;
mod outcomes;
mod presigned;
mod requests;
mod signatures;
mod support;
mod versions;
mod xml;
