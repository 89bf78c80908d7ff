//! The compact encoding of an owner's name, which nearly every replicated change contains.
//!
//! Each name has exactly one form, given by its first byte. Forms 1 to 16 are that many raw bytes, 17 to 24 are 18 to
//! 32 hex digits packed into 9 to 16 bytes, 25 is a UUID packed into 16 bytes, and 26 is a length-prefixed byte string.

use alloc::vec::Vec;

use super::{Corrupt, Reader, put_bytes};
use crate::limits;
use crate::owner::{Encoding, Form, OwnerName, PACKED_BYTES, Packed, UUID_LEN, padded};

/// Forms 1 to 16: that many bytes, as they are.
const PLAIN_MAX: u8 = PACKED_BYTES as u8;
/// Forms from here to [`HEX_MAX`] are hex digits, packed two per byte. The byte count is the form minus [`HEX_LESS`].
const HEX_MIN: u8 = PLAIN_MAX + 1;
const HEX_MAX: u8 = 24;
const HEX_LESS: u8 = 8;
const UUID: u8 = 25;
const LONG: u8 = 26;

pub(super) fn put_name(out: &mut Vec<u8>, name: OwnerName<'_>) {
    match name.0 {
        Form::Packed(Packed { encoding, len, bytes }) => {
            let (form, len) = match encoding {
                Encoding::Plain => (len, len),
                Encoding::Hex => (len / 2 + HEX_LESS, len / 2),
                Encoding::Uuid => (UUID, PACKED_BYTES as u8),
            };
            out.push(form);
            out.extend_from_slice(bytes.get(..usize::from(len)).unwrap_or_default());
        }
        Form::Long(bytes) => {
            out.push(LONG);
            put_bytes(out, bytes);
        }
    }
}

pub(super) fn read_name<'a>(reader: &mut Reader<'a>) -> Result<OwnerName<'a>, Corrupt> {
    const WRONG: Corrupt = Corrupt::OutOfBounds("owner");
    let form = reader.byte()?;
    Ok(match form {
        1..=PLAIN_MAX => OwnerName::new(reader.take(usize::from(form))?),
        HEX_MIN..=HEX_MAX => {
            let len = form - HEX_LESS;
            let bytes = padded(reader.take(usize::from(len))?);
            OwnerName(Form::Packed(Packed { encoding: Encoding::Hex, len: len * 2, bytes }))
        }
        UUID => {
            let bytes = padded(reader.take(PACKED_BYTES)?);
            OwnerName(Form::Packed(Packed { encoding: Encoding::Uuid, len: UUID_LEN, bytes }))
        }
        LONG => {
            let name = OwnerName::new(reader.bytes(limits::OWNER_BYTES_MAX)?);
            if matches!(name.0, Form::Packed(_)) {
                return Err(WRONG);
            }
            name
        }
        _ => return Err(WRONG),
    })
}
