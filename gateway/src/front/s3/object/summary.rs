//! `GetObjectAttributes`.

use enfilade_meta::api::record::{Checksum, ObjectRecord};
use http::HeaderMap;
use s3s::dto::{
    GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts,
    ObjectAttributes, ObjectPart,
};
use s3s::xml::SerializeContent;
use s3s::{S3Response, S3Result};

use super::attributes::{part_checksum, signed};
use super::class;
use super::conditions::timestamp;
use super::read::{Read, check_preconditions};
use crate::front::request::RequestContext;
use crate::front::s3::backend::response_version_id;
use crate::front::s3::checksum::{scope_type, set_checksum};
use crate::front::s3::{Backend, Document, errors};

pub(crate) async fn attributes(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectAttributesInput,
) -> S3Result<S3Response<GetObjectAttributesOutput>> {
    let read = Read::find(backend, context, &input.key, input.version_id.as_deref()).await?;
    let record = &read.found.record;
    check_preconditions(record, &context.extras.headers, &HeaderMap::new())?;
    let mut output = GetObjectAttributesOutput {
        last_modified: Some(timestamp(record.modified_ms)),
        version_id: response_version_id(context.bucket()?, record),
        ..GetObjectAttributesOutput::default()
    };
    let mut etag = None;
    // One header may hold a comma-separated list.
    let names = input
        .object_attributes
        .iter()
        .flat_map(|names| names.as_str().split(','));
    for name in names.map(str::trim) {
        match name {
            ObjectAttributes::ETAG => etag = Some(&record.etag),
            ObjectAttributes::OBJECT_SIZE => output.object_size = Some(signed(record.len)),
            ObjectAttributes::STORAGE_CLASS => {
                output.storage_class = Some(class::name_of(backend, record).into());
            }
            ObjectAttributes::CHECKSUM => {
                output.checksum = record.checksum.as_ref().map(checksum_dto);
            }
            ObjectAttributes::OBJECT_PARTS => {
                output.object_parts = parts_dto(record, input.part_number_marker, input.max_parts)?;
            }
            _ => return Err(errors::invalid_argument("Invalid attribute name specified")),
        }
    }
    // s3s would quote the ETag, which S3 does not do here.
    let document = Document::new("GetObjectAttributesResponse", |xml| {
        etag.map_or(Ok(()), |etag| xml.content("ETag", etag))?;
        output.serialize_content(xml)
    })?;
    Ok(document.replacing(output))
}

fn checksum_dto(checksum: &Checksum) -> s3s::dto::Checksum {
    let mut dto = s3s::dto::Checksum {
        checksum_type: Some(scope_type(checksum.scope)),
        ..s3s::dto::Checksum::default()
    };
    set_checksum!(dto, checksum.algorithm, checksum.value.clone());
    dto
}

fn parts_dto(
    record: &ObjectRecord,
    after: Option<i32>,
    max: Option<i32>,
) -> S3Result<Option<GetObjectAttributesParts>> {
    if record.parts.is_empty() {
        return Ok(None);
    }
    let (after, max) = (after.unwrap_or(0), max.unwrap_or(1000).min(1000));
    if after < 0 || max < 0 {
        return Err(errors::invalid_argument(
            "part-number-marker and max-parts must not be negative",
        ));
    }
    let parts: Vec<ObjectPart> = (1..)
        .zip(&record.parts)
        .filter(|(number, _)| *number > after)
        .take(usize::try_from(max).unwrap_or(0))
        .map(|(number, len)| {
            let mut part = ObjectPart {
                part_number: Some(number),
                size: Some(signed(*len)),
                ..ObjectPart::default()
            };
            if let Some(checksum) = part_checksum(record, number) {
                set_checksum!(part, checksum.algorithm, checksum.value);
            }
            part
        })
        .collect();
    let count = i32::try_from(record.parts.len()).unwrap_or(i32::MAX);
    let last = parts
        .last()
        .and_then(|part| part.part_number)
        .unwrap_or(after);
    Ok(Some(GetObjectAttributesParts {
        is_truncated: Some(last < count),
        max_parts: Some(max),
        next_part_number_marker: Some(last),
        part_number_marker: Some(after),
        parts: Some(parts),
        total_parts_count: Some(count),
    }))
}
