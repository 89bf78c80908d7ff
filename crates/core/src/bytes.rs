//! Encodes and decodes numbers, byte strings and the version byte.
//! Numbers are LEB128 varints, and byte strings are length-prefixed.

use alloc::vec::Vec;

/// The format version that this code writes, and the only one that it reads.
pub const VERSION: u8 = 1;

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corrupt {
    /// They end too early.
    Truncated,
    /// Bytes are left over at the end.
    Trailing,
    /// A value is outside its bounds. Holds the value's name.
    OutOfBounds(&'static str),
    /// Two holders have the same name or the same token.
    Twice,
    /// Written by a newer version of lockfence.
    Version(u8),
}

impl core::fmt::Display for Corrupt {
    fn fmt(&self, out: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Truncated => out.write_str("truncated"),
            Self::Trailing => out.write_str("bytes left over at the end"),
            Self::OutOfBounds(what) => write!(out, "{what} is out of bounds"),
            Self::Twice => out.write_str("two holders have one name or one token"),
            Self::Version(version) => {
                write!(
                    out,
                    "format version {version}, but this lockfence reads up to version {VERSION}: upgrade it"
                )
            }
        }
    }
}

/// The maximum size of an encoded number.
pub(crate) const NUMBER_BYTES_MAX: usize = 10;

/// Appends a number: 7 bits a byte, lowest first, the high bit set on all but the last.
pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends a byte string: its length, then its bytes.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads what the `put_` functions wrote.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// A reader at the start of `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// How many bytes are left.
    #[must_use]
    pub const fn left(&self) -> usize {
        self.rest.len()
    }

    /// One byte.
    ///
    /// # Errors
    /// [`Corrupt::Truncated`] at the end.
    pub fn byte(&mut self) -> Result<u8, Corrupt> {
        let (first, rest) = self.rest.split_first().ok_or(Corrupt::Truncated)?;
        self.rest = rest;
        Ok(*first)
    }

    /// A number.
    ///
    /// # Errors
    /// Truncated, or more than 64 bits.
    pub fn number(&mut self) -> Result<u64, Corrupt> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(Corrupt::OutOfBounds("number"));
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Corrupt::OutOfBounds("number"))
    }

    /// A number from `min` to `max`; `what` names it in the error.
    ///
    /// # Errors
    /// Truncated, or out of bounds.
    pub fn number_in(&mut self, what: &'static str, min: u64, max: u64) -> Result<u64, Corrupt> {
        let number = self.number()?;
        if (min..=max).contains(&number) { Ok(number) } else { Err(Corrupt::OutOfBounds(what)) }
    }

    /// A byte string of at most `max` bytes. Nothing is allocated.
    ///
    /// # Errors
    /// Truncated, or too long.
    pub fn bytes(&mut self, max: usize) -> Result<&'a [u8], Corrupt> {
        let len = self.number()? as usize;
        if len > max {
            return Err(Corrupt::OutOfBounds("length"));
        }
        self.take(len)
    }

    /// The next `len` bytes.
    ///
    /// # Errors
    /// Truncated.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], Corrupt> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Corrupt::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// The version byte, which must be one that this code knows.
    ///
    /// # Errors
    /// Truncated, or another version.
    pub fn version(&mut self) -> Result<(), Corrupt> {
        match self.byte()? {
            VERSION => Ok(()),
            other => Err(Corrupt::Version(other)),
        }
    }

    /// Checks that all bytes have been read.
    ///
    /// # Errors
    /// [`Corrupt::Trailing`].
    pub const fn end(&self) -> Result<(), Corrupt> {
        if self.rest.is_empty() { Ok(()) } else { Err(Corrupt::Trailing) }
    }
}
