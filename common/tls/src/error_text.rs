//! Translates TLS errors into messages that name the party, the cause and the remedy.

use rustls::{AlertDescription, CertificateError, Error};
use std::io;

/// Completes a sentence about a certificate of X.509 version 1.
pub(crate) const OLD_VERSION: &str = "has X.509 version 1, which is not supported: sign it again with extensions, for example \
    with `openssl x509 -req -extfile FILE`, where FILE has the line extendedKeyUsage=clientAuth,serverAuth";

/// Describes a failed outbound handshake.
pub(crate) fn of_server(address: &str, error: &io::Error) -> String {
    let Some(reason) = tls_error(error) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => format!(
                "{address} hung up in the TLS handshake: does it speak TLS, and is it a server of this cluster?"
            ),
            _ => format!("TLS with {address}: {error}"),
        };
    };
    match reason {
        Error::InvalidCertificate(wrong) => {
            format!("the certificate of {address} {}", of_certificate(wrong))
        }
        Error::InvalidMessage(_) | Error::InappropriateMessage { .. } => {
            format!(
                "{address} speaks plain text, no TLS: leave tls.* (--tls-…) out, or set it there"
            )
        }
        Error::NoApplicationProtocol
        | Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
            format!(
                "{address} does not speak the protocol that is wanted here: is it the right port?"
            )
        }
        Error::AlertReceived(alert) => of_alert(address, *alert),
        other => format!("TLS with {address}: {other}"),
    }
}

/// Describes a server's rejection that arrives after the client's handshake has completed.
pub(crate) fn of_refusal(address: &str, error: &io::Error) -> String {
    match tls_error(error) {
        Some(Error::AlertReceived(alert)) => of_alert(address, *alert),
        Some(other) => format!("TLS with {address}: {other}"),
        None => format!("{address} hung up right after the TLS handshake: {error}"),
    }
}

/// Describes a failed inbound handshake.
pub(crate) fn of_client(error: &io::Error) -> String {
    let Some(reason) = tls_error(error) else {
        return format!("it hung up in the TLS handshake: {error}");
    };
    match reason {
        Error::NoCertificatesPresented => "it has no certificate".into(),
        Error::InvalidCertificate(wrong) => format!("its certificate {}", of_certificate(wrong)),
        Error::InvalidMessage(_) | Error::InappropriateMessage { .. } => {
            "it speaks plain text, no TLS".into()
        }
        Error::NoApplicationProtocol => {
            "it speaks another protocol: is this the right port?".into()
        }
        Error::AlertReceived(alert) => format!("it does not trust us ({alert:?})"),
        other => other.to_string(),
    }
}

/// Returns whether the bytes begin a TLS alert record.
pub(crate) fn is_tls(first: &[u8]) -> bool {
    const ALERT: u8 = 0x15;
    const VERSION: u8 = 0x03;
    first.first() == Some(&ALERT) && first.get(1).is_none_or(|byte| *byte == VERSION)
}

/// Describes a plain-text client's attempt to use a TLS server.
pub(crate) fn wants_tls(address: &str) -> String {
    format!("{address} speaks TLS only: set tls.* (--tls-ca, --tls-cert, --tls-key)")
}

/// Returns an error's root cause. tonic and hyper themselves say only "transport error".
pub fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut last = error;
    while let Some(next) = last.source() {
        last = next;
    }
    last.to_string()
}

/// Formats a gRPC status with its root cause.
pub fn of_status(status: &tonic::Status) -> String {
    let cause = std::error::Error::source(status).map(cause);
    match (status.message(), cause) {
        (message, None) => message.to_owned(),
        ("", Some(cause)) => cause,
        (message, Some(cause)) if message.contains(&cause) => message.to_owned(),
        (message, Some(cause)) => format!("{message}: {cause}"),
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn of_certificate(wrong: &CertificateError) -> String {
    match wrong {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "is expired: it needs a new one, or its intermediate CA does".into()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: are the clocks right?".into()
        }
        // A different CA with the same name yields `BadSignature`.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by our CA (tls.ca), or lacks the certificate of an intermediate CA in its file".into()
        }
        CertificateError::NotValidForName => "is for other names".into(),
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "is for other names: it has none".into()
        }
        CertificateError::NotValidForNameContext { presented, .. } => {
            format!("is for other names: {}", presented.join(", "))
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not made for this use (extended key usage)".into()
        }
        // rustls passes this error of webpki on without a type that we can name.
        CertificateError::Other(other) if other.to_string().contains("UnsupportedCertVersion") => OLD_VERSION.into(),
        other => format!("cannot be trusted: {other}"),
    }
}

fn of_alert(address: &str, alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired => {
            format!(
                "{address} asks for a certificate and we have none: set tls.cert and tls.key (--tls-cert, --tls-key)"
            )
        }
        AlertDescription::CertificateExpired => {
            format!(
                "{address} refuses our certificate: it is expired, or not valid yet by the clock there"
            )
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            format!(
                "{address} refuses our certificate: it is not signed by the CA there. If an intermediate CA has signed it, append that CA's certificate to its file"
            )
        }
        AlertDescription::UnsupportedCertificate => {
            format!(
                "{address} refuses our certificate: does its extended key usage include clientAuth?"
            )
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRevoked
        | AlertDescription::AccessDenied => {
            format!("{address} refuses our certificate ({alert:?})")
        }
        other => format!("{address} ends the TLS handshake: {other:?}"),
    }
}
