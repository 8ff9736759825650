//! Sorts the errors of `object_store` by what a job should do about them.

use std::io::ErrorKind;
use yadkv_backup::Error;

/// The text before the status in the message of an HTTP error, whose type `object_store` keeps private.
const STATUS: &str = "status code: ";
/// Parts of the error codes with which S3 servers report a quota or a full disk.
const FULL: [&str; 2] = ["QuotaExceeded", "StorageFull"];

/// Returns the innermost error. The outer ones only repeat the object's name.
fn cause(error: &object_store::Error) -> &(dyn std::error::Error + 'static) {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

/// Returns the HTTP status of a response that has failed.
pub(crate) fn status(error: &object_store::Error) -> Option<u16> {
    let text = cause(error).to_string();
    text.split_once(STATUS)?.1.get(..3)?.parse().ok()
}

/// Converts an error. `what` says which request has failed.
pub(crate) fn of_request(what: &str, error: &object_store::Error) -> Error {
    let cause = cause(error);
    let reason = cause.to_string();
    let message = format!("{what}: {reason}");
    if let Some(status) = status(error) {
        return match status {
            _ if status == 507 || FULL.iter().any(|code| reason.contains(code)) => {
                Error::Full(message)
            }
            // S3 reports a slow upload with this status.
            400 if reason.contains("RequestTimeout") => Error::Storage(message),
            408 | 409 | 429 => Error::Storage(message),
            300..=499 | 501 => Error::Denied(message),
            _ => Error::Storage(message),
        };
    }
    if reason.contains("invalid peer certificate") {
        let advice = "check the endpoint, or name its CA with ca_file or --ca-file";
        return Error::Denied(format!("{message}: {advice}"));
    }
    if reason.contains("incorrectly configured region") {
        return Error::Denied(message);
    }
    match cause.downcast_ref::<std::io::Error>() {
        Some(error) => of_io(what, error),
        None => Error::Storage(message),
    }
}

pub(crate) fn of_io(what: &str, error: &std::io::Error) -> Error {
    let message = format!("{what}: {error}");
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Error::Full(message),
        ErrorKind::PermissionDenied
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::AlreadyExists
        | ErrorKind::Unsupported => Error::Denied(message),
        _ => Error::Storage(message),
    }
}
