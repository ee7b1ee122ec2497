//! The head of a request or a response.
use std::io::{self, BufRead};

pub struct HttpHead {
    lines: Vec<String>,
}

impl HttpHead {
    pub fn read(reader: &mut impl BufRead) -> io::Result<Self> {
        let mut lines = Vec::new();
        for line in reader.lines() {
            match line? {
                line if line.is_empty() => return Ok(Self { lines }),
                line => lines.push(line),
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    /// A word of the first line.
    pub fn word(&self, index: usize) -> &str {
        self.lines.first().and_then(|line| line.split(' ').nth(index)).unwrap_or_default()
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        let mut fields = self.lines.iter().skip(1).filter_map(|line| line.split_once(':'));
        fields
            .find(|(field_name, _)| field_name.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
    }
}
