//! Signs with the log's secret, so that every front accepts what another has issued.
//!
//! A token is the hexadecimal form of a signature, followed by the encoded [`Login`] that it signs.

use crate::ids::Term;
use crate::log::Secret;
use crate::proto::frontpb::Login;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use prost::Message;
use sha2::Sha256;

const SIGNATURE_BYTES: usize = 32;
/// The first byte of what is signed, which keeps one kind of signature from serving as the other.
const OF_LOGIN: u8 = b'l';
const OF_FRONT: u8 = b'f';

/// The first bytes of a token's signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TokenId(pub(crate) u64);

fn signer(secret: &Secret, purpose: u8, message: &[u8]) -> Hmac<Sha256> {
    let mut signer = Hmac::new_from_slice(&secret.0).expect("HMAC takes keys of any length");
    signer.update(&[purpose]);
    signer.update(message);
    signer
}

pub(crate) fn issue(secret: &Secret, login: &Login) -> String {
    let message = login.encode_to_vec();
    let signature = signer(secret, OF_LOGIN, &message).finalize().into_bytes();
    hex::encode(signature) + &hex::encode(message)
}

/// Returns the login of a genuine token, even if it has expired.
pub(crate) fn verify(secret: &Secret, token: &[u8]) -> Option<(TokenId, Login)> {
    let token = hex::decode(token).ok()?;
    let (signature, message) = token.split_at_checked(SIGNATURE_BYTES)?;
    let expected = signer(secret, OF_LOGIN, message);
    // This compares in constant time, so response times do not reveal a valid signature.
    expected.verify_slice(signature).ok()?;
    let id = TokenId(u64::from_be_bytes(*signature.first_chunk()?));
    Some((id, Login::decode(message).ok()?))
}

/// Returns the signature that proves to the leader of a term that a call comes from a front.
pub(crate) fn proof(secret: &Secret, term: Term) -> Bytes {
    let signature = signer(secret, OF_FRONT, &term.0.to_be_bytes()).finalize();
    Bytes::copy_from_slice(&signature.into_bytes())
}

pub(crate) fn is_proof(secret: &Secret, term: Term, proof: &[u8]) -> bool {
    let expected = signer(secret, OF_FRONT, &term.0.to_be_bytes());
    expected.verify_slice(proof).is_ok()
}
