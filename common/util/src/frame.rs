//! The checksummed frame around a backup's records, and around a store's copy of PD's metadata.
//!
//! ```text
//! "YADKVREC"  CRC-32C: u32  format: u32  body
//! ```
//!
//! Integers are little-endian, and the CRC covers everything after it. Every later format keeps this
//! frame, so that a reader can tell a newer body from a corrupt one.

const MAGIC: &[u8] = b"YADKVREC";

/// The number of bytes before the body.
pub const HEADER_BYTES: usize = MAGIC.len() + 2 * size_of::<u32>();

/// Adds the magic number, the checksum and the format.
pub fn encode(format: u32, body: &[u8]) -> Vec<u8> {
    let format = format.to_le_bytes();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&format), body);
    [MAGIC, &checksum.to_le_bytes(), &format, body].concat()
}

/// Returns the format and the body, or the reason why the bytes are not an intact frame.
pub fn decode(bytes: &[u8]) -> Result<(u32, &[u8]), &'static str> {
    const TRUNCATED: &str = "it is truncated or not a record";
    let rest = bytes.strip_prefix(MAGIC).ok_or(TRUNCATED)?;
    let (checksum, covered) = rest.split_first_chunk().ok_or(TRUNCATED)?;
    let (format, body) = covered.split_first_chunk().ok_or(TRUNCATED)?;
    if u32::from_le_bytes(*checksum) != crc32c::crc32c(covered) {
        return Err("it does not match its checksum");
    }
    Ok((u32::from_le_bytes(*format), body))
}
