//! A bucket's default encryption: `GetBucketEncryption`, `PutBucketEncryption` and
//! `DeleteBucketEncryption`.

use enfilade_meta::api::document::TypedDocument;
use http::StatusCode;
use s3s::dto::{
    DeleteBucketEncryptionInput, DeleteBucketEncryptionOutput, GetBucketEncryptionInput,
    GetBucketEncryptionOutput, PutBucketEncryptionInput, PutBucketEncryptionOutput,
};
use s3s::{S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::{Backend, Document, errors};
use crate::store::rules::encryption::DefaultEncryption;

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketEncryptionInput,
) -> S3Result<S3Response<GetBucketEncryptionOutput>> {
    let Some(config) = backend.config::<DefaultEncryption>(context.bucket()?)? else {
        return Err(errors::custom(
            "ServerSideEncryptionConfigurationNotFoundError",
            StatusCode::NOT_FOUND,
            "The server side encryption configuration was not found",
        ));
    };
    let output = GetBucketEncryptionOutput::default();
    Ok(Document(config.to_xml()).replacing(output))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketEncryptionInput,
) -> S3Result<S3Response<PutBucketEncryptionOutput>> {
    let xml = DefaultEncryption::from_xml(&context.extras.body)?.to_xml();
    let kind = DefaultEncryption::KIND;
    backend.put_config(context, kind, xml).await?;
    Ok(S3Response::new(PutBucketEncryptionOutput::default()))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketEncryptionInput,
) -> S3Result<S3Response<DeleteBucketEncryptionOutput>> {
    let kind = DefaultEncryption::KIND;
    backend.delete_config(context, kind).await?;
    Ok(S3Response::new(DeleteBucketEncryptionOutput::default()))
}
