//! What a failed request means, and whether it is repeated. Pure.
//!
//! As in restic (`IsPermanentError` of its S3 backend), the permanent errors are listed, and all others are repeated:
//! providers answer with codes of their own, also with status 400, when they have lost a part of a request.

use std::time::Duration;

use skep_mirror::tree::shown;
use skep_proto::model::repository::Bucket;

use super::transport::Refusal;
use crate::Error;
use crate::error::printable;

const WRONG_REGION: [&str; 4] =
    ["PermanentRedirect", "AuthorizationHeaderMalformed", "InvalidRegion", "IllegalLocationConstraintException"];
const FULL: [&str; 3] = ["XMinioStorageFull", "QuotaExceeded", "XMinioAdminBucketQuotaExceeded"];
const DENIED: [&str; 5] =
    ["AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "ObjectLockedByBucketPolicy"];
const IMPOSSIBLE: [&str; 3] = ["InvalidBucketName", "EntityTooLarge", "KeyTooLongError"];
/// Hexadecimal digits of a signature of version 4.
const SIGNATURE_DIGITS: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    Missing,
    /// A range begins after the end of its file.
    BeyondEnd,
    Permanent(Error),
    Temporary(Error),
}

impl Failure {
    pub fn of(error: &object_store::Error, bucket: &Bucket) -> Self {
        if let Some(refusal) = refusal(error) {
            return Self::of_refusal(refusal, bucket);
        }
        let cause = without_keys(&root_cause(error), bucket);
        if cause.contains("certificate") {
            let reason = format!("{cause}; give that of its authority");
            return Self::Permanent(Error::invalid("certificate of the backup target", reason));
        }
        Self::Temporary(Error::Unreachable { cause })
    }

    pub fn silence(limit: Duration) -> Self {
        Self::Temporary(Error::Unreachable { cause: format!("no answer came within {} s", limit.as_secs()) })
    }

    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Temporary(_))
    }

    fn of_refusal(refusal: &Refusal, bucket: &Bucket) -> Self {
        let code = refusal.code.as_str();
        let answer = without_keys(&quote(refusal), bucket);
        let refused = |advice: &str| Error::Refused { reason: format!("it answered {answer}; {advice}") };
        let name = shown(bucket.name.as_bytes());
        let error = match refusal.status {
            _ if code == "NoSuchBucket" => Error::NoBucket { bucket: name },
            404 => return Self::Missing,
            416 => return Self::BeyondEnd,
            status if status == 301 || WRONG_REGION.contains(&code) => wrong_region(refusal, bucket),
            _ if code == "RequestTimeTooSkewed" => {
                refused("its clock and that of this node differ, so correct the wrong one")
            }
            _ if FULL.contains(&code) => Error::Full { path: format!("bucket {name}") },
            status if matches!(status, 401 | 403) || DENIED.contains(&code) => Error::Denied { answer },
            status if matches!(status, 405 | 501) || IMPOSSIBLE.contains(&code) => refused("check its endpoint"),
            _ => return Self::Temporary(refused("check its endpoint, and the log of its server")),
        };
        Self::Permanent(error)
    }
}

fn wrong_region(refusal: &Refusal, bucket: &Bucket) -> Error {
    let reason = match without_keys(&refusal.region, bucket) {
        region if region.is_empty() => "the bucket is in another region; correct the region of the target".into(),
        region => format!("the bucket is in the region {region}; add the target again with --region {region}"),
    };
    Error::Refused { reason }
}

fn quote(Refusal { status, code, message, .. }: &Refusal) -> String {
    let code = if code.is_empty() { format!("status {status}") } else { code.clone() };
    match message.trim().trim_end_matches('.') {
        "" => code,
        message => format!("{code}: {message}"),
    }
}

/// A server may repeat the request's keys and signature in its message.
fn without_keys(text: &str, bucket: &Bucket) -> String {
    let mut text = text.replace(&bucket.secret_key.0, "***").replace(&bucket.access_key, "***");
    let words = text.split(|letter: char| !letter.is_ascii_hexdigit());
    let signatures: Vec<String> = words.filter(|word| word.len() >= SIGNATURE_DIGITS).map(str::to_owned).collect();
    for signature in signatures {
        text = text.replace(&signature, "***");
    }
    printable(&text)
}

pub fn refusal(error: &object_store::Error) -> Option<&Refusal> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

pub fn root_cause(error: &object_store::Error) -> String {
    causes(error).last().map(ToString::to_string).unwrap_or_default()
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |error| error.source())
}
