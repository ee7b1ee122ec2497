//! Bodies that describe themselves, so that a wrong byte tells where it came from.

/// Length of a record: the hash of the name (4 bytes), the version (4) and the record's offset (8).
const RECORD: usize = 16;

/// One version of the body with a name. Any part of it can be made and checked without the rest.
#[derive(Debug, Clone, Copy)]
pub struct DescribedBody {
    name_hash: u32,
    version: u32,
}

impl DescribedBody {
    /// The body of `name`, which is usually a URL, in this version.
    pub fn new(name: &str, version: u32) -> Self {
        let fnv = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        Self { name_hash: name.bytes().fold(0x811c_9dc5, fnv), version }
    }

    /// Generates `len` bytes of the body, from `offset` on.
    pub fn part(self, offset: u64, len: usize) -> Vec<u8> {
        let skipped = within_record(offset);
        let front = u128::from(self.name_hash) << 96 | u128::from(self.version) << 64;
        let mut bytes = vec![0; (skipped + len).next_multiple_of(RECORD)];
        let offsets = (offset - skipped as u64..).step_by(RECORD);
        for (record, at) in bytes.as_chunks_mut::<RECORD>().0.iter_mut().zip(offsets) {
            record.copy_from_slice(&(front | u128::from(at)).to_be_bytes());
        }
        bytes.drain(..skipped);
        bytes.truncate(len);
        bytes
    }

    /// Compares `bytes` with the part at `offset`. The error has the first wrong record beside the right one.
    pub fn check(self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let expected = self.part(offset, bytes.len());
        if expected == bytes {
            return Ok(());
        }
        let wrong = expected.iter().zip(bytes).take_while(|(a, b)| a == b).count();
        let at = offset + wrong as u64;
        let record = wrong.saturating_sub(within_record(at))
            ..bytes.len().min(wrong + RECORD - within_record(at));
        let found = &bytes[record.clone()];
        let expected = &expected[record];
        Err(format!("byte {at}: name, version and offset are {found:02x?}, not {expected:02x?}"))
    }
}

fn within_record(offset: u64) -> usize {
    usize::try_from(offset % RECORD as u64).expect("small")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_fits_only_its_name_version_and_offset() {
        let body = DescribedBody::new("/a", 2);
        let mut part = body.part(0, 100)[21..70].to_vec();
        assert_eq!(body.check(21, &part), Ok(()));
        assert!(body.check(37, &part).is_err());
        assert!(DescribedBody::new("/a", 1).check(21, &part).is_err());
        assert!(DescribedBody::new("/b", 2).check(21, &part).is_err());
        part[48] ^= 1;
        assert!(body.check(21, &part).is_err_and(|error| error.starts_with("byte 69:")));
    }
}
