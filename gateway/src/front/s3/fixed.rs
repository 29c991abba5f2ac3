//! Bucket sub-resources that cannot be configured. Tools such as Terraform and s3cmd read them,
//! and get S3's answer for a bucket on which they were never set.

use http::StatusCode;
use s3s::{S3Response, S3Result, dto};

use crate::front::request::RequestContext;
use crate::front::s3::{Backend, errors};

/// Defines handlers that give the same answer for every existing bucket.
macro_rules! fixed {
    ($($name:ident($input:ident) -> $output:ident = $answer:expr;)*) => {$(
        pub(crate) async fn $name(
            _backend: &Backend,
            context: &RequestContext,
            _input: dto::$input,
        ) -> S3Result<S3Response<dto::$output>> {
            context.bucket()?;
            $answer.map(S3Response::new)
        }
    )*};
}

fixed! {
    accelerate(GetBucketAccelerateConfigurationInput) -> GetBucketAccelerateConfigurationOutput =
        empty();
    logging(GetBucketLoggingInput) -> GetBucketLoggingOutput = empty();
    request_payment(GetBucketRequestPaymentInput) -> GetBucketRequestPaymentOutput = owner_pays();
    website(GetBucketWebsiteInput) -> GetBucketWebsiteOutput =
        missing("NoSuchWebsiteConfiguration", "website");
    delete_website(DeleteBucketWebsiteInput) -> DeleteBucketWebsiteOutput = empty();
}

fn empty<T: Default>() -> S3Result<T> {
    Ok(T::default())
}

fn owner_pays() -> S3Result<dto::GetBucketRequestPaymentOutput> {
    let payer = Some(dto::Payer::from_static(dto::Payer::BUCKET_OWNER));
    Ok(dto::GetBucketRequestPaymentOutput { payer })
}

fn missing<T>(code: &'static str, what: &str) -> S3Result<T> {
    let text = format!("The bucket has no {what} configuration");
    Err(errors::custom(code, StatusCode::NOT_FOUND, text))
}
