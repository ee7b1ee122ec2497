//! A bucket that verifies signatures by its own code, and a node in front of it.
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::process::{Command, Output};

use data_encoding::HEXLOWER;
use percent_encoding::percent_decode_str;
use sha2::{Digest as _, Sha256};
use straightway_testing::Node;
use straightway_testing::origin::{Asked, Origin, Reply};
use tempfile::TempDir;

use crate::mirrors::Setup;

/// The secret of every key. The IDs are free.
pub(super) const SECRET: &str = "s3cret/of+the=bucket";
/// The keys of a route with a key file.
pub(super) const KEY_FILE: &str = "credentials_file = 'key'";
const PAGE: usize = 2;

/// The bucket `b`, with these objects.
pub(super) fn bucket(names: &[&str]) -> Origin {
    let objects: BTreeMap<_, _> =
        names.iter().map(|name| ((*name).to_owned(), body(name))).collect();
    signed_only(move |asked| {
        let (path, query) = asked.target.split_once('?').unwrap_or((&asked.target, ""));
        if path == "/b" {
            return list(&objects, query);
        }
        match path.strip_prefix("/b/").and_then(|name| objects.get(&decoded(name))) {
            Some(body) => {
                Reply::ok(body.clone()).with("etag: \"1\"").with("cache-control: max-age=600")
            }
            None => error(404, "NoSuchKey", asked),
        }
    })
}

pub(super) fn body(name: &str) -> String {
    format!("the bytes of {name}")
}

/// Answers signed requests by the script, and all others as S3 does.
pub(super) fn signed_only(script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Origin {
    Origin::answering(move |asked| match signer(asked) {
        Some(_) => script(asked),
        None => error(403, "SignatureDoesNotMatch", asked),
    })
}

/// Repeats the request's secrets, as S3 does.
pub(super) fn error(status: u16, code: &str, asked: &Asked) -> Reply {
    let shown = ["authorization", "x-amz-security-token"].map(|name| asked.field(name));
    Reply::ok(format!("<Error><Code>{code}</Code><Message>{shown:?}</Message></Error>"))
        .with_status(status)
}

/// The ID of the key that has signed the request as it arrived.
pub(super) fn signer(asked: &Asked) -> Option<&str> {
    let given = asked.field("authorization")?.strip_prefix("AWS4-HMAC-SHA256 Credential=")?;
    let (credential, rest) = given.split_once(", SignedHeaders=")?;
    let ((id, scope), (names, signature)) =
        credential.split_once('/').zip(rest.split_once(", Signature="))?;
    let must_be_signed = |name: &str| name == "host" || name.starts_with("x-amz-");
    let is_signed = |name: &str| names.split(';').any(|signed| signed == name);
    if asked.fields.iter().any(|(name, _)| must_be_signed(name) && !is_signed(name)) {
        return None;
    }
    let (path, query) = asked.target.split_once('?').unwrap_or((&asked.target, ""));
    let mut parameters: Vec<_> = query.split('&').collect();
    parameters.sort_unstable();
    let mut request = format!("{}\n{path}\n{}\n", asked.method, parameters.join("&"));
    for name in names.split(';') {
        writeln!(request, "{name}:{}", asked.field(name)?).unwrap();
    }
    write!(request, "\n{names}\n{}", asked.field("x-amz-content-sha256")?).unwrap();
    let time = asked.field("x-amz-date")?;
    let hash = HEXLOWER.encode(&Sha256::digest(request));
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}");
    let mut key = format!("AWS4{SECRET}").into_bytes();
    for part in [time.get(..8)?, "eu-test-1", "s3", "aws4_request", &text] {
        key = hmac(&key, part);
    }
    (HEXLOWER.encode(&key) == signature).then_some(id)
}

/// RFC 2104, for keys of up to one block.
fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let padded = |pad: u8| (0..64).map(|at| key.get(at).unwrap_or(&0) ^ pad).collect::<Vec<_>>();
    let inner = Sha256::new().chain_update(padded(0x36)).chain_update(text).finalize();
    Sha256::new().chain_update(padded(0x5c)).chain_update(inner).finalize().to_vec()
}

fn decoded(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8().unwrap().into_owned()
}

fn list(objects: &BTreeMap<String, String>, query: &str) -> Reply {
    let value = |start: &str| {
        query.split('&').find_map(|parameter| parameter.strip_prefix(start)).map(decoded)
    };
    let token = value("continuation-token=");
    let skipped = token.map_or(0, |token| token.strip_prefix("+/= ").unwrap().parse().unwrap());
    let prefix = value("prefix=").unwrap();
    let rest: Vec<_> =
        objects.iter().filter(|(name, _)| name.starts_with(&prefix)).skip(skipped).collect();
    let mut xml = format!(
        "<ListBucketResult><IsTruncated>{}</IsTruncated><NextContinuationToken>+/= {}</NextContinuationToken>",
        rest.len() > PAGE,
        skipped + PAGE,
    );
    for (name, body) in rest.into_iter().take(PAGE) {
        let name = name.replace('&', "&amp;");
        let size = body.len();
        write!(xml, "<Contents><Key>{name}</Key><Size>{size}</Size></Contents>").unwrap();
    }
    Reply::ok(xml + "</ListBucketResult>")
}

/// The table of the route `/m/` to the prefix `p/` of the bucket.
pub(super) fn route(bucket: &Origin, keys: &str) -> String {
    let url = bucket.url();
    format!("[[route]]\npath = '/m'\norigin = '{url}/b/p/'\ns3_region = 'eu-test-1'\n{keys}\n")
}

/// A folder with the file `key`, and with the file `token` for the node.
pub(super) fn folder() -> TempDir {
    let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    fs::write(dir.path().join("key"), format!("FILEKEY:{SECRET}\n")).unwrap();
    fs::write(dir.path().join("token"), "token-of-the-node").unwrap();
    dir
}

/// A node that has `dir` as its home and only these variables, so that it finds no key of this machine.
pub(super) fn start_in(dir: TempDir, text: &str, variables: &[(&str, &str)]) -> Setup {
    fs::write(dir.path().join("node.toml"), text).unwrap();
    let flags = ["--size", "256MiB", "--config", "node.toml"];
    let mut command = Node::command(&dir.path().join("cache"), &flags);
    command.env_clear().env("HOME", dir.path()).envs(variables.iter().copied());
    command.current_dir(&dir).stderr(File::create(dir.path().join("log")).unwrap());
    Setup { node: Node::spawn(command).unwrap(), dir }
}

pub(super) fn start(text: &str) -> Setup {
    start_in(folder(), text, &[])
}

/// Runs a command in this folder.
pub(super) fn run(dir: &TempDir, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    let Output { status, stdout, stderr } =
        command.env_clear().current_dir(dir).args(args).output().unwrap();
    (status.code(), String::from_utf8([stdout, stderr].concat()).unwrap())
}
