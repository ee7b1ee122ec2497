//! Checks that a model folder is complete and undamaged. The functions here do blocking I/O.
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use serde::de::IgnoredAny;

use super::source::{SourceError, read_up_to};
use super::weights::{BYTE_ORDER_MARK, StatedLength, read_shard_paths, stated_length};

/// The first bytes of a Git LFS pointer file. Cloning without Git LFS leaves such pointers in place of the large files.
const LFS_POINTER_START: &[u8] = b"version https://git-lfs.github.com/spec/";
const MAX_POINTER_BYTES: u64 = 1024;
/// Maximum length of a JSON configuration that is checked.
const MAX_CONFIG_BYTES: u64 = 16 << 20;
/// The magic bytes at the start of a zip archive, which is the format of a PyTorch checkpoint.
const ZIP_START: &[u8] = b"PK\x03\x04";
/// The signature of the record that ends a zip archive.
const ZIP_END: &[u8] = b"PK\x05\x06";
/// Maximum size of the end record of a zip archive, including the comment of up to 64 KiB that may follow it.
const MAX_ZIP_END_BYTES: u64 = 22 + 0xffff;
/// The first byte of a pickle, the format of a checkpoint before PyTorch 1.6.
const PICKLE_START: &[u8] = b"\x80";
const WEIGHT_EXTENSIONS: &str =
    "safetensors bin pt pth ckpt gguf onnx h5 msgpack npz ot pb tflite keras nemo pdparams engine";
/// Name prefixes of training state files. These files have the same extensions as model weights, but must not count as weights.
const TRAINING_STATE_PREFIXES: [&str; 5] =
    ["training_args", "optimizer", "scheduler", "scaler", "rng_state"];
/// Maximum number of files listed in the error message for a broken model.
const MAX_LISTED_FILES: usize = 200;

/// The length of each file, by its name in the model.
pub(super) type FileLengths = BTreeMap<String, u64>;

/// A problem with a model file. The message is printed after the file's name, as in "NAME cannot be read".
enum Finding {
    /// A fatal problem, such as a missing weight shard. It always fails the import.
    Fatal(String),
    /// A suspected problem, such as content that does not match the file's extension. It fails the import if an index file lists the file
    /// as a weight shard, and is otherwise a warning.
    Suspicious(String),
    /// The file seems truncated. The import fails if an index file lists this file as a weight shard. It also fails if this is a weights
    /// file and its folder has no other valid weights. Otherwise this is only a warning.
    Truncated(String),
}

struct Inspection<'a> {
    folder: &'a Path,
    files: &'a FileLengths,
    findings: BTreeMap<String, Finding>,
    /// The weight shards listed in index files such as `model.safetensors.index.json`.
    shards: BTreeSet<String>,
}

/// Checks a model's files. Returns an error if the model is broken, and otherwise any warnings.
pub(super) fn inspect(folder: &Path, files: &FileLengths) -> Result<Vec<String>, SourceError> {
    let file_findings = files.iter().filter_map(|(name, len)| {
        let on_read_error =
            |error: io::Error| Some(Finding::Suspicious(format!("cannot be read ({error})")));
        Some((name.clone(), check_file(folder, name, *len).unwrap_or_else(on_read_error)?))
    });
    let mut inspection =
        Inspection { folder, files, findings: file_findings.collect(), shards: BTreeSet::new() };
    for name in files.keys().filter(|name| !is_hidden(name)) {
        inspection.read_index(name);
    }
    inspection.check_shard_series();
    inspection.check_torch_shards();
    inspection.check_weights_exist();
    inspection.verdict()
}

pub(super) fn is_hidden(name: &str) -> bool {
    name.split('/').any(|part| part.starts_with('.'))
}

impl Inspection<'_> {
    /// Records the shards listed in an index file such as `model.safetensors.index.json` or `model.bin.index.fp16.json`.
    fn read_index(&mut self, name: &str) {
        let Some((stem, _)) = name.rsplit_once(".index.") else { return };
        if extension(name) != "json" || self.findings.contains_key(name) {
            return;
        }
        let file = File::open(self.folder.join(name)).map_err(serde_json::Error::io);
        let shards: Vec<_> = match file.and_then(read_shard_paths) {
            Ok(shards) => shards.iter().map(|shard| sibling_path(name, shard)).collect(),
            Err(error) => {
                let reason = format!("is no index in JSON and UTF-8 ({error})");
                let finding = match extension(stem) {
                    "safetensors" | "bin" if !error.is_data() => Finding::Fatal(reason),
                    "safetensors" => Finding::Suspicious(reason),
                    // Ignore the parse error, because datasets use similar names for other kinds of index.
                    _ => return,
                };
                self.findings.insert(name.to_owned(), finding);
                return;
            }
        };
        if !shards.iter().any(|shard| self.files.contains_key(shard))
            && self.has_preferred_weights(name, stem)
        {
            let reason =
                "has none of its shards, so clients can load only the other weights beside it";
            self.findings.insert(name.to_owned(), Finding::Suspicious(reason.to_owned()));
            return;
        }
        for shard in shards.iter().filter(|shard| !self.files.contains_key(*shard)) {
            self.findings
                .insert(shard.clone(), Finding::Fatal(format!("is absent, but {name} names it")));
        }
        self.shards.extend(shards);
    }

    /// Whether the shards listed in the index file `index` may be absent. They may if the folder has valid safetensors weights that clients
    /// load instead, for example after a download of only `*.json` and `*.safetensors`. `stem` is the part of `index` before `.index.`.
    fn has_preferred_weights(&self, index: &str, stem: &str) -> bool {
        if index.ends_with(".safetensors.index.json") {
            return self.is_valid_safetensors(stem);
        }
        self.files.keys().any(|name| {
            parent(name) == parent(index)
                && ["model", model_stem(index)].contains(&model_stem(name))
                && self.is_valid_safetensors(name)
        })
    }

    /// Checks that each PyTorch shard listed in an index file is a zip archive or a pickle. Unlisted `.bin`, `.pt` and `.pth` files are
    /// skipped, because they may have any format.
    fn check_torch_shards(&mut self) {
        for name in self.shards.iter().filter(|name| self.files.contains_key(*name)) {
            if matches!(extension(name), "bin" | "pt" | "pth")
                && let Ok(magic) = self.read_start(name, ZIP_START.len() as u64)
                && !magic.starts_with(ZIP_START)
                && !magic.starts_with(PICKLE_START)
            {
                let reason = "is neither a zip archive nor a pickle".to_owned();
                self.findings.entry(name.clone()).or_insert(Finding::Fatal(reason));
            }
        }
    }

    /// Reports each model configuration file that has no weight files in or below its folder.
    fn check_weights_exist(&mut self) {
        let weights = self.files.keys().filter(|name| is_weights(name));
        let weight_folders: BTreeSet<_> =
            weights.flat_map(|name| Path::new(name).ancestors()).collect();
        for name in self.files.keys().filter(|name| !is_hidden(name)) {
            if !weight_folders.contains(Path::new(parent(name))) && self.describes_model(name) {
                let reason = "describes a model, but its folder has no weights".to_owned();
                self.findings.entry(name.clone()).or_insert(Finding::Suspicious(reason));
            }
        }
    }

    fn describes_model(&self, name: &str) -> bool {
        match base_name(name) {
            "adapter_config.json" => true,
            "config.json" => self.read_start(name, MAX_CONFIG_BYTES).is_ok_and(|bytes| {
                let text = String::from_utf8_lossy(&bytes);
                text.contains("\"model_type\"") || text.contains("\"architectures\"")
            }),
            _ => false,
        }
    }

    fn read_start(&self, name: &str, len: u64) -> io::Result<Vec<u8>> {
        read_up_to(&mut File::open(self.folder.join(name))?, len)
    }

    fn is_valid_safetensors(&self, name: &str) -> bool {
        extension(name) == "safetensors"
            && self.files.contains_key(name)
            && !self.findings.contains_key(name)
    }

    /// Checks for gaps among numbered weight shards that no index file lists. An interrupted copy can have shards but no index, because the
    /// index's name sorts after theirs.
    fn check_shard_series(&mut self) {
        let mut shards_by_series = BTreeMap::<_, BTreeMap<_, _>>::new();
        for name in
            self.files.keys().filter(|name| !is_hidden(name) && !self.shards.contains(*name))
        {
            if let Some((series, number)) = ShardSeries::parse(name) {
                shards_by_series.entry(series).or_default().insert(number, name);
            }
        }
        for (series, present_shards) in shards_by_series {
            let Some((lowest_number, first_shard)) = present_shards.first_key_value() else {
                continue;
            };
            // Treat the shards as the model only if there are no other weights beside them. Otherwise they may be left over from an earlier
            // checkpoint.
            let is_model = self.is_valid_safetensors(first_shard)
                && !self.shards.iter().any(|shard| parent(shard) == parent(first_shard))
                && !self.is_valid_safetensors(&format!("{}.safetensors", series.prefix));
            // Shard numbers start at 0 in datasets and at 1 in models.
            let numbers = (usize::from(*lowest_number > 0)..).take(series.shard_count);
            let mut missing_numbers =
                numbers.filter(|number| !present_shards.contains_key(number)).peekable();
            let reason = format!(
                "is absent, and only {} of {} shards are there",
                present_shards.len(),
                series.shard_count
            );
            match missing_numbers.peek().copied() {
                Some(_) if is_model => self.findings.extend(
                    missing_numbers
                        .take(MAX_LISTED_FILES)
                        .map(|number| (series.name(number), Finding::Fatal(reason.clone()))),
                ),
                Some(number) => {
                    self.findings.entry(series.name(number)).or_insert(Finding::Suspicious(reason));
                }
                None if is_model => {
                    let reason = format!(
                        "is a shard that no index names; most clients need {}.safetensors.index.json",
                        series.prefix
                    );
                    self.findings.insert(String::clone(first_shard), Finding::Suspicious(reason));
                }
                None => {}
            }
        }
    }

    fn verdict(self) -> Result<Vec<String>, SourceError> {
        let mut faults = Vec::new();
        let mut warnings = Vec::new();
        let valid_weights =
            self.files.keys().filter(|name| is_weights(name) && !self.findings.contains_key(*name));
        let valid_folders: BTreeSet<_> = valid_weights.map(|name| parent(name)).collect();
        for (name, finding) in self.findings {
            match finding {
                Finding::Truncated(reason)
                    if is_weights(&name) && !valid_folders.contains(parent(&name)) =>
                {
                    faults.push(format!("{name} {reason}"));
                }
                Finding::Suspicious(reason) | Finding::Truncated(reason)
                    if !self.shards.contains(&name) =>
                {
                    warnings.push(format!("{name} {reason}"));
                }
                Finding::Suspicious(reason)
                | Finding::Truncated(reason)
                | Finding::Fatal(reason) => {
                    faults.push(format!("{name} {reason}"));
                }
            }
        }
        if faults.is_empty() {
            return Ok(warnings);
        }
        if faults.len() > MAX_LISTED_FILES {
            let omitted_count = faults.split_off(MAX_LISTED_FILES).len();
            faults.push(format!("and {omitted_count} more"));
        }
        Err(SourceError::BrokenModel(self.folder.to_owned(), faults.join("; ")))
    }
}

/// A series of numbered weight shards, named like `PREFIX-00001-of-TOTAL.SUFFIX`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ShardSeries<'a> {
    prefix: &'a str,
    digits: usize,
    shard_count: usize,
    /// The part of the file name after `-of-`, such as `00004.safetensors`.
    suffix: &'a str,
}

impl<'a> ShardSeries<'a> {
    /// Parses a shard's name into its series and its number. `None` if the name has another form.
    fn parse(name: &'a str) -> Option<(Self, usize)> {
        let (numbered_prefix, suffix) = name.rsplit_once("-of-")?;
        let (prefix, number) = numbered_prefix.rsplit_once('-')?;
        let shard_count = suffix.split_once('.')?.0.parse().ok()?;
        Some((Self { prefix, digits: number.len(), shard_count, suffix }, number.parse().ok()?))
    }

    fn name(&self, number: usize) -> String {
        let Self { prefix, digits, suffix, .. } = *self;
        format!("{prefix}-{number:0digits$}-of-{suffix}")
    }
}

fn check_file(folder: &Path, name: &str, len: u64) -> io::Result<Option<Finding>> {
    let fault = |reason: &str| Some(Finding::Fatal(reason.to_owned()));
    let suspect = |reason: &str| Some(Finding::Suspicious(reason.to_owned()));
    let truncated = |reason: &str| Some(Finding::Truncated(reason.to_owned()));
    let mut file = File::open(folder.join(name))?;
    let first_bytes = read_up_to(&mut file, MAX_POINTER_BYTES)?;
    let text = first_bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&first_bytes);
    if len <= MAX_POINTER_BYTES && text.starts_with(LFS_POINTER_START) {
        return Ok(fault("is only a pointer of Git LFS (run git lfs pull)"));
    }
    Ok(match &*extension(name).to_ascii_lowercase() {
        "safetensors" if len == 0 => truncated("is empty"),
        "bin" | "pt" | "pth" | "ckpt" | "gguf" | "onnx" | "h5" | "msgpack" if len == 0 => {
            suspect("is empty")
        }
        "safetensors" => match stated_length(first_bytes.as_slice().chain(file)) {
            StatedLength::Bytes(declared_len) if declared_len == len => None,
            StatedLength::Bytes(declared_len) => {
                fault(&format!("has {len} bytes, but its header states {declared_len}"))
            }
            StatedLength::BeyondEnd => fault("ends within its header"),
            StatedLength::NoHeader => suspect("has no readable safetensors header"),
        },
        "bin" | "pt" | "pth" | "ckpt"
            if first_bytes.starts_with(ZIP_START) && !has_zip_end(&file, len)? =>
        {
            truncated("is a zip archive without its end")
        }
        "json" if is_configuration(name) && len <= MAX_CONFIG_BYTES => {
            // Report only truncated JSON. Other parse errors do not imply damage, because Python writes and accepts non-standard values
            // such as `NaN`.
            let parsed = serde_json::from_reader::<_, IgnoredAny>(BufReader::new(text.chain(file)));
            parsed.err().filter(serde_json::Error::is_eof).and(suspect("ends within its JSON"))
        }
        "incomplete" | "part" | "partial" | "crdownload" | "aria2" => {
            suspect("seems to belong to an unfinished download")
        }
        _ => None,
    })
}

fn has_zip_end(mut file: &File, len: u64) -> io::Result<bool> {
    file.seek(SeekFrom::Start(len.saturating_sub(MAX_ZIP_END_BYTES)))?;
    let tail = read_up_to(&mut file, MAX_ZIP_END_BYTES)?;
    Ok(tail.windows(ZIP_END.len()).any(|bytes| bytes == ZIP_END))
}

fn is_configuration(name: &str) -> bool {
    name.ends_with("config.json") || name.ends_with("tokenizer.json")
}

fn is_weights(name: &str) -> bool {
    WEIGHT_EXTENSIONS.split(' ').any(|candidate| candidate.eq_ignore_ascii_case(extension(name)))
        && !is_hidden(name)
        && !TRAINING_STATE_PREFIXES.iter().any(|prefix| base_name(name).starts_with(prefix))
}

/// Strips the folder, shard number, variant and extensions from a file name: `unet/model.fp16.safetensors` gives `model`.
fn model_stem(name: &str) -> &str {
    let name = base_name(name);
    ShardSeries::parse(name)
        .map_or(name, |(series, _)| series.prefix)
        .split('.')
        .next()
        .unwrap_or_default()
}

fn base_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or_default()
}

fn extension(name: &str) -> &str {
    name.rsplit_once('.').unwrap_or_default().1
}

fn parent(name: &str) -> &str {
    name.rsplit_once('/').unwrap_or_default().0
}

/// Resolves `path` relative to the folder of the file `name`: `("a/index.json", "b.bin")` gives `"a/b.bin"`.
fn sibling_path(name: &str, path: &str) -> String {
    let mut parts: Vec<_> = parent(name).split_terminator('/').collect();
    for part in path.split('/').filter(|part| *part != ".") {
        if part != ".." || parts.pop_if(|last| *last != "..").is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    type Files<'a> = &'a [(&'a str, &'a str)];

    const SOUND: &str = "\x1c\0\0\0\0\0\0\0{\"t\":{\"data_offsets\":[0,4]}}data";
    const INDEX: (&str, &str) =
        ("m.safetensors.index.json", r#"{"weight_map":{"t":"./a.safetensors"}}"#);
    const BIN_INDEX: (&str, &str) = ("m.bin.index.json", r#"{"weight_map":{"t":"a.bin"}}"#);

    fn verdict(files: Files<'_>) -> Result<Vec<String>, SourceError> {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("sub")).unwrap();
        for (name, text) in files {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let lengths = files.iter().map(|&(name, text)| (name.to_owned(), text.len() as u64));
        inspect(folder.path(), &lengths.collect())
    }

    #[test]
    fn broken_models_are_refused() {
        let refused = |files: Files<'_>, words: &str| {
            let error = verdict(files).expect_err(words).to_string();
            assert!(error.contains(words), "{error}");
        };
        refused(
            &[("a", "\u{feff}version https://git-lfs.github.com/spec/v1\r\n")],
            "a is only a pointer",
        );
        refused(&[("a.safetensors", &SOUND[..38])], "has 38 bytes, but its header states 40");
        refused(&[("a.safetensors", &SOUND.repeat(2))], "has 80 bytes");
        refused(&[("a.safetensors", &SOUND[..20])], "ends within its header");
        refused(&[INDEX, ("b.safetensors", SOUND)], "a.safetensors is absent");
        refused(&[INDEX, ("a.safetensors", "")], "a.safetensors is empty");
        refused(&[INDEX, ("a.safetensors", "<html>Sign in</html>")], "no readable");
        refused(&[(INDEX.0, &INDEX.1[..20])], "is no index");
        refused(
            &[("sub/m.safetensors.index.fp16.json", INDEX.1), ("a.safetensors", SOUND)],
            "sub/a.safetensors is absent",
        );
        refused(&[BIN_INDEX, ("a.bin", "PK\x03\x04")], "without its end");
        refused(&[BIN_INDEX, ("a.bin", "<html>")], "neither a zip");
        refused(&[BIN_INDEX, ("adapter_model.safetensors", SOUND)], "a.bin is absent");
        refused(&[("a.safetensors", ""), ("sub/a.safetensors", SOUND)], "is empty");
        refused(&[("a.bin", "PK\x03\x04"), ("training_args.bin", "any")], "without its end");
        refused(&[("m-01-of-03.safetensors", SOUND)], "m-03-of-03.safetensors is absent");
    }

    #[test]
    fn other_doubts_are_warnings() {
        let warned = |files: Files<'_>, words: &str| {
            let warnings = verdict(files).unwrap();
            assert!(warnings.len() == 1 && warnings[0].contains(words), "{words}: {warnings:?}");
        };
        warned(&[("a.safetensors", "some other bytes")], "no readable");
        warned(&[("a.safetensors", ""), ("a.gguf", "GGUF")], "is empty");
        warned(&[("a.bin", "PK\x03\x04"), ("a.safetensors", SOUND)], "without its end");
        warned(&[("config.json", r#"{"model_type":"bert"}"#)], "no weights");
        warned(&[("sub/adapter_config.json", "{}"), ("a.safetensors", SOUND)], "no weights");
        warned(&[BIN_INDEX, ("m.fp16.safetensors", SOUND)], "none of its shards");
        warned(&[BIN_INDEX, ("model.safetensors", SOUND)], "none of its shards");
        warned(&[INDEX, ("m.safetensors", SOUND)], "none of its shards");
        warned(&[INDEX, ("a.safetensors", SOUND), ("m-1-of-2.safetensors", SOUND)], "m-2-of-2");
        warned(&[("m-1-of-1.safetensors", SOUND)], "no index");
        warned(&[("train-00-of-09.parquet", "rows")], "train-01-of-09.parquet is absent");
        warned(&[("config.json", "{\"a\":")], "ends within");
        warned(&[("a.gguf.part", "GGUF")], "unfinished");
    }

    #[test]
    fn a_whole_model_causes_no_warning() {
        let files = [
            INDEX,
            BIN_INDEX,
            ("a.safetensors", SOUND),
            ("a.bin", "PK\x03\x04 PK\x05\x06"),
            ("sub/m.bin.index.json", r#"{"weight_map":{"t":"../a.bin"}}"#),
            ("._m.safetensors.index.json", "attributes of macOS"),
            ("search.index.json", "[1]"),
            ("config.json", r#"{"model_type":"bert","limit":Infinity}"#),
            ("train-0-of-1.parquet", "rows"),
        ];
        assert_eq!(verdict(&files).unwrap(), [""; 0]);
    }
}
