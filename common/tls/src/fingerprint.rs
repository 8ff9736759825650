//! The fingerprints of a certificate.
//!
//! A fingerprint covers the signature, and an ECDSA signature (r, s) is equally valid as (r, n - s), where n is
//! the order of the CA's curve. The holder of a revoked certificate can make that **twin** without any key. It
//! is the only one, because the verifier accepts no other encoding of the signature or of its algorithm.

use ring::digest::{SHA256, digest};
use std::sync::Arc;
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::num_bigint::{BigInt, Sign};

/// The orders of P-256, P-384 and P-521, from FIPS 186.
const CURVE_ORDERS: [&str; 3] = [
    "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
    "ffffffffffffffffffffffffffffffffffffffffffffffffc7634d81f4372ddf581a0db248b0a77aecec196accc52973",
    "01fffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffa51868783bf2f966b7fcc0148f709a5d03bb5c9b8899c47aebb6fb71e91386409",
];

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;

pub(crate) fn of(der: &[u8]) -> Arc<str> {
    hex::encode(digest(&SHA256, der)).into()
}

/// Returns the fingerprint of the twin for each curve, because a certificate does not name that of its CA.
pub(crate) fn of_twins(der: &[u8]) -> Vec<Arc<str>> {
    let twins = CURVE_ORDERS.iter().filter_map(|order| twin(der, order));
    twins.map(|twin| of(&twin)).collect()
}

/// Returns `None` unless the certificate has an ECDSA signature that fits the curve.
fn twin(der: &[u8], order: &str) -> Option<Vec<u8>> {
    let (_, certificate) = Any::from_der(der).ok()?;
    let (behind_content, _) = Any::from_der(certificate.data).ok()?;
    let (behind_algorithm, _) = Any::from_der(behind_content).ok()?;
    let (_, bits) = Any::from_der(behind_algorithm).ok()?;
    // A bit string begins with the number of its unused bits.
    let (_, signature) = Any::from_der(bits.data.strip_prefix(&[0])?).ok()?;
    let (behind_r, r) = Any::from_der(signature.data).ok()?;
    let (_, s) = Any::from_der(behind_r).ok()?;
    let other_s = BigInt::parse_bytes(order.as_bytes(), 16)? - BigInt::from_signed_bytes_be(s.data);
    if other_s.sign() != Sign::Plus {
        return None;
    }
    let numbers = [
        encode(INTEGER, r.data),
        encode(INTEGER, &other_s.to_signed_bytes_be()),
    ];
    let bits = [vec![0], encode(SEQUENCE, &numbers.concat())].concat();
    let unchanged = &certificate.data[..certificate.data.len() - behind_algorithm.len()];
    Some(encode(
        SEQUENCE,
        &[unchanged, &encode(BIT_STRING, &bits)].concat(),
    ))
}

/// Encodes a value in DER: its tag, its length in the shortest form, and its content.
fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut der = vec![tag];
    if content.len() < 0x80 {
        der.push(content.len() as u8);
    } else {
        let length = content.len().to_be_bytes();
        let length = &length[content.len().leading_zeros() as usize / 8..];
        der.push(0x80 | length.len() as u8);
        der.extend(length);
    }
    der.extend(content);
    der
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn certificate(content: &[u8], s: &BigInt) -> Vec<u8> {
        let numbers = [
            encode(INTEGER, &[7]),
            encode(INTEGER, &s.to_signed_bytes_be()),
        ];
        let bits = [vec![0], encode(SEQUENCE, &numbers.concat())].concat();
        let parts = [
            encode(SEQUENCE, content),
            encode(SEQUENCE, &[]),
            encode(BIT_STRING, &bits),
        ];
        encode(SEQUENCE, &parts.concat())
    }

    proptest! {
        #[test]
        fn a_certificate_is_the_twin_of_its_twin(
            content in prop::collection::vec(any::<u8>(), 0..400),
            s in prop::collection::vec(1..=255_u8, 1..32),
            curve in 0..3_usize,
        ) {
            let original = certificate(&content, &BigInt::from_bytes_be(Sign::Plus, &s));
            let other = twin(&original, CURVE_ORDERS[curve]).expect("s is below every order");
            prop_assert_ne!(&other, &original);
            prop_assert!(of_twins(&other).contains(&of(&original)));
        }

        #[test]
        fn a_damaged_certificate_causes_no_panic(position in 0..60_usize, byte: u8, length in 0..60_usize) {
            let mut der = certificate(&[1; 10], &(BigInt::from(1) << 250));
            let position = position % der.len();
            der[position] = byte;
            prop_assert!(of_twins(&der).len() <= CURVE_ORDERS.len());
            der.truncate(length);
            prop_assert!(of_twins(&der).len() <= CURVE_ORDERS.len());
        }
    }
}
