//! Reads what is to be warmed, from arguments and from a file.
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use straightway_artifacts::warm::WarmTarget;

use crate::config::encoding;
use crate::config::options::ConfigError;
use crate::config::units::clean;
use crate::warm::Remote;

/// Longest file that is read.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// The targets of the arguments and of the file. A fault in any of them ends the command before its first request.
pub(super) fn targets(
    typed: &[String],
    file: Option<&Path>,
    client: &Remote,
) -> Result<Vec<WarmTarget>, ConfigError> {
    let mut targets = Vec::new();
    for text in typed {
        let target = WarmTarget::read(clean(text), client);
        targets.push(target.map_err(|message| ConfigError::Value { key: "warm", message })?);
    }
    let Some(file) = file else { return Ok(targets) };
    let text = read_text("--file", file)?.replace("\r\n", "\n");
    for (number, line) in entries(&text) {
        targets.push(WarmTarget::read(line, client).map_err(|why| ConfigError::Value {
            key: "--file",
            message: format!("line {number}: {why}"),
        })?);
    }
    if targets.len() == typed.len() {
        let message =
            format!("{} lists nothing; write one path or name on each line", file.display());
        return Err(ConfigError::Value { key: "--file", message });
    }
    Ok(targets)
}

/// The text of the file that the option `key` names; `-` is standard input.
pub(super) fn read_text(key: &'static str, file: &Path) -> Result<String, ConfigError> {
    let refused = |why| ConfigError::Value { key, message: format!("{}: {why}", file.display()) };
    let bytes = read_bytes(file).map_err(|error| refused(error.to_string()))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(refused(format!("it is longer than {} MiB; split it", MAX_FILE_BYTES >> 20)));
    }
    let text = encoding::text(&bytes);
    Ok(text.map_err(|fault| refused(format!("line {}: {fault}", fault.line)))?.into_owned())
}

fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The lines that are neither blank nor comments, with their numbers. Each LF and each CR ends a line.
fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines =
        text.split(['\n', '\r']).map(|line| clean(line.split('#').next().unwrap_or_default()));
    (1..).zip(lines).filter(|(_, line)| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_may_have_comments_and_blank_lines() {
        let found: Vec<_> = entries("# all\r\r /a # first\n/b").collect();
        assert_eq!(found, [(3, "/a"), (4, "/b")]);
    }
}
