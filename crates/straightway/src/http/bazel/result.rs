//! Extracts the output digests from the `ActionResult` and `Tree` messages of Bazel's remote execution API.
//!
//! All other protobuf fields are skipped. Lengths are checked before they are used. The parsers return `None` for malformed input.

use crate::http::text::parse_sha256;

/// The SHA-256 and the length in bytes by which Bazel identifies an output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct OutputDigest {
    pub(super) sha256: [u8; 32],
    pub(super) size: u64,
}

/// The outputs that an action result refers to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ActionOutputs {
    /// Output files, and the action's stdout and stderr.
    pub(super) files: Vec<OutputDigest>,
    /// The digests of the `Tree` messages that list each output directory's files. See [`files_of_tree`].
    pub(super) directories: Vec<OutputDigest>,
}

/// Extracts the output digests from a protobuf `ActionResult`. Returns `None` if the message is malformed.
pub(super) fn parse_outputs(message: &[u8]) -> Option<ActionOutputs> {
    let mut outputs = ActionOutputs::default();
    for field in Fields(message) {
        match field? {
            // Field 2 is `output_files`. Each file has a `digest` (field 2), and may have inline `contents` (field 5).
            (2, ProtobufValue::Bytes(file)) => {
                let mut digest = None;
                let mut is_inline = false;
                for field in Fields(file) {
                    match field? {
                        (2, ProtobufValue::Bytes(message)) => digest = Some(read_digest(message)?),
                        (5, ProtobufValue::Bytes(contents)) => is_inline = !contents.is_empty(),
                        _ => {}
                    }
                }
                outputs.files.extend(digest.filter(|_| !is_inline));
            }
            // Field 3 is `output_directories`. Each directory has its `tree_digest` in field 3.
            (3, ProtobufValue::Bytes(directory)) => {
                outputs.directories.extend(digest_in(directory, 3)?);
            }
            // Fields 6 and 8 are `stdout_digest` and `stderr_digest`.
            (6 | 8, ProtobufValue::Bytes(message)) => outputs.files.push(read_digest(message)?),
            _ => {}
        }
    }
    Some(outputs)
}

/// Extracts the digests of all files from a protobuf `Tree`. Returns `None` if the message is malformed.
pub(super) fn files_of_tree(message: &[u8]) -> Option<Vec<OutputDigest>> {
    let mut files = Vec::new();
    for field in Fields(message) {
        // Fields 1 and 2 of a `Tree` are `root` and `children`, which both hold `Directory` messages.
        if let (1 | 2, ProtobufValue::Bytes(directory)) = field? {
            for field in Fields(directory) {
                // Field 1 of a `Directory` is `files`. Each file has its `digest` in field 2.
                if let (1, ProtobufValue::Bytes(file)) = field? {
                    files.extend(digest_in(file, 2)?);
                }
            }
        }
    }
    Some(files)
}

/// Parses the digest in field `number` of a protobuf message. Returns `Some(None)` if the field is absent, and `None` if the message is
/// malformed.
#[expect(clippy::option_option, reason = "a message may lack the field, or be malformed")]
fn digest_in(message: &[u8], number: u64) -> Option<Option<OutputDigest>> {
    let mut last_digest = None;
    for field in Fields(message) {
        match field? {
            (field_number, ProtobufValue::Bytes(digest)) if field_number == number => {
                last_digest = Some(read_digest(digest)?);
            }
            _ => {}
        }
    }
    Some(last_digest)
}

fn read_digest(message: &[u8]) -> Option<OutputDigest> {
    let mut hash = None;
    let mut size = 0;
    for field in Fields(message) {
        match field? {
            (1, ProtobufValue::Bytes(text)) => hash = parse_sha256(std::str::from_utf8(text).ok()?),
            (2, ProtobufValue::Number(number)) => size = number,
            _ => {}
        }
    }
    Some(OutputDigest { sha256: hash?, size })
}

/// An iterator over the fields of a protobuf message, as `Some((number, value))`. At a malformed field it yields a `None` item and ends.
struct Fields<'a>(&'a [u8]);

#[derive(Debug, PartialEq, Eq)]
enum ProtobufValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A 32-bit or 64-bit fixed-size value. These are skipped, because the parsed messages do not use them.
    Other,
}

impl<'a> Iterator for Fields<'a> {
    type Item = Option<(u64, ProtobufValue<'a>)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.read_field();
        if field.is_none() {
            self.0 = &[];
        }
        Some(field)
    }
}

impl<'a> Fields<'a> {
    fn read_field(&mut self) -> Option<(u64, ProtobufValue<'a>)> {
        let tag = self.read_varint()?;
        let value = match tag & 7 {
            0 => ProtobufValue::Number(self.read_varint()?),
            1 => self.take(8).map(|_| ProtobufValue::Other)?,
            2 => {
                let len = usize::try_from(self.read_varint()?).ok()?;
                ProtobufValue::Bytes(self.take(len)?)
            }
            5 => self.take(4).map(|_| ProtobufValue::Other)?,
            _ => return None,
        };
        (tag >> 3 != 0).then_some((tag >> 3, value))
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Reads a protobuf varint of at most ten bytes, seven bits each.
    fn read_varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.take(1)? else { return None };
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return None;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(fields: &[(u8, &[u8])]) -> Vec<u8> {
        let mut message = Vec::new();
        for (number, value) in fields {
            message.push(number << 3 | 2);
            let len = u8::try_from(value.len() % 128).expect("below 128");
            match u8::try_from(value.len() / 128).expect("short") {
                0 => message.push(len),
                high => message.extend([len | 0x80, high]),
            }
            message.extend_from_slice(value);
        }
        message
    }

    fn digest(hash: &str, size: u8) -> Vec<u8> {
        [message(&[(1, hash.as_bytes())]), vec![2 << 3, size]].concat()
    }

    #[test]
    fn all_digests_of_a_result_and_a_tree_are_found() {
        let hashes: Vec<String> = ["a", "b", "c", "d"].map(|digit| digit.repeat(64)).to_vec();
        let digests: Vec<Vec<u8>> = hashes.iter().map(|hash| digest(hash, 7)).collect();
        let file = message(&[(1, b"bazel-out/x"), (2, &digests[0])]);
        let inline = message(&[(2, &digests[3]), (5, b"contents")]);
        let directory = message(&[(1, b"out"), (3, &digests[1])]);
        let result = [
            message(&[(2, &file), (2, &inline), (3, &directory)]),
            // exit_code, as a number
            vec![4 << 3, 0x81, 1],
            message(&[(5, b"printed"), (8, &digests[2])]),
        ]
        .concat();
        let expected = |at: usize| OutputDigest {
            sha256: parse_sha256(&hashes[at]).expect("a digest"),
            size: 7,
        };
        let found = parse_outputs(&result).expect("a result");
        assert_eq!(found.files, [expected(0), expected(2)]);
        assert_eq!(found.directories, [expected(1)]);

        let root = message(&[(1, &file), (2, b"")]);
        let child = message(&[(1, &message(&[(2, &digests[3])]))]);
        let tree = message(&[(1, &root), (2, &child)]);
        assert_eq!(files_of_tree(&tree), Some(vec![expected(0), expected(3)]));
        assert_eq!(parse_outputs(&result[..result.len() - 1]), None, "cut short");
    }

    #[test]
    fn other_entries_are_no_results() {
        for other in
            [&b"ccac\x00"[..], b"{\"outputFiles\":[]}", b"\x28\xb5\x2f\xfd", &[2 << 3 | 2, 0xff]]
        {
            assert_eq!(parse_outputs(other), None, "{other:?}");
        }
        let short = message(&[(6, &digest("ab", 1))]);
        assert_eq!(parse_outputs(&short), None, "no SHA-256");
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = (parse_outputs(&bytes), files_of_tree(&bytes));
        }
    }
}
