//! A gated model with one large file, at a hub that speaks Xet and Git LFS.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::origins::kinds::sha256;
use crate::origins::{Asked, Origin, Reply};

pub(super) const FILE: &str = "/huggingface/org/m/resolve/main/a%20b.bin";
pub(super) const READER: &str = "authorization: Bearer hf_reader";
pub(super) const XET_HASH: &str =
    "cccccccccccccccccccccccccccccccccccccccccccccccccccccccccccccccc";
/// Two terms, of which the last one has a short chunk.
pub(super) static BODY: LazyLock<Bytes> =
    LazyLock::new(|| (0..=250).collect::<Vec<u8>>().repeat(9000).into());
pub(super) static OID: LazyLock<String> = LazyLock::new(|| sha256(&BODY));

pub(super) struct Hub {
    pub(super) origin: Origin,
    pub(super) storage: Origin,
    /// While it is locked, the storage holds the file's last byte back.
    pub(super) last_byte: Arc<Mutex<()>>,
    is_wrong: Arc<AtomicBool>,
}

impl Hub {
    pub(super) fn start() -> Self {
        Self::with_body(BODY.clone())
    }

    pub(super) fn with_body(body: Bytes) -> Self {
        let oid = sha256(&body);
        let len = body.len();
        let is_wrong = Arc::new(AtomicBool::new(false));
        let flag = is_wrong.clone();
        let last_byte = Arc::new(Mutex::new(()));
        let gate = last_byte.clone();
        let storage = Origin::answering(move |asked| {
            let mut body = body.to_vec();
            body[9] ^= u8::from(flag.load(Ordering::SeqCst));
            let mut last_offset = None;
            let reply = Reply::ranged(asked.field("range"), len, |part| {
                last_offset = (part.end == len).then(|| part.len() - 1);
                body[part].to_vec()
            });
            let reply = reply.with("etag: \"stored\"");
            let gate = gate.clone();
            match last_offset.filter(|_| gate.is_locked()) {
                Some(offset) => reply.calls_at(offset, move || drop(gate.lock())),
                None => reply,
            }
        });
        let link = format!("{}/signed", storage.url());
        Self {
            origin: Origin::answering(move |asked| answer(asked, &link, &oid, len)),
            storage,
            last_byte,
            is_wrong,
        }
    }

    /// Makes the storage change a byte near the start of the file.
    pub(super) fn set_wrong(&self, is_wrong: bool) {
        self.is_wrong.store(is_wrong, Ordering::SeqCst);
    }

    pub(super) fn route(&self) -> String {
        format!(
            "[[route]]\nmirror = 'huggingface'\norigin = '{}'\nallow_hosts = ['{}']\nxet_from = '1MiB'\n",
            self.origin.url(),
            self.storage.address
        )
    }
}

fn answer(asked: &Asked, link: &str, oid: &str, len: usize) -> Reply {
    let target = &asked.target;
    let small = json!({ "path": "small", "size": 1, "xetHash": "small" });
    let large =
        json!({ "path": "a b.bin", "size": len, "lfs": { "oid": oid }, "xetHash": XET_HASH });
    if target.contains("/tree/") || target.contains("/paths-info/") {
        return Reply::ok(json!([small, large]).to_string());
    }
    if asked.field("authorization") != READER.strip_prefix("authorization: ") {
        return Reply::status(401).with("x-error-code: GatedRepo");
    }
    if target == "/org/m.git/info/lfs/objects/batch" {
        let batch: Value = serde_json::from_slice(&asked.body).unwrap();
        let objects = batch["objects"].as_array().unwrap().iter().map(|object| {
            if object["oid"] == oid {
                json!({ "oid": oid, "actions": { batch["operation"].as_str().unwrap(): { "href": link } } })
            } else {
                json!({ "oid": object["oid"], "error": { "code": 404, "message": "no object" } })
            }
        });
        return Reply::ok(json!({ "objects": objects.collect::<Value>() }).to_string());
    }
    if !target.ends_with("/a%20b.bin") {
        return Reply::status(404);
    }
    Reply::status(302)
        .with(format!("location: {link}"))
        .with(format!("x-repo-commit: {}", "a".repeat(40)))
        .with(format!("x-linked-etag: \"{oid}\""))
        .with(format!("x-linked-size: {len}"))
        .with(format!("x-xet-hash: {XET_HASH}"))
}

/// The settings that make the mirror private and give it the reader's login, and the field with a token that may only read the model.
pub(super) fn private(hub: &Hub, dir: &std::path::Path) -> (String, &'static str) {
    let [token, login] =
        [("token", "node-0123456789abcdef"), ("login", "hf_reader")].map(|(name, text)| {
            std::fs::write(dir.join(name), text).unwrap();
            dir.join(name).display().to_string()
        });
    let settings = format!(
        "private = ['/huggingface/']\n[[token]]\nfile = '{token}'\naccess = 'read'\npath = ['/huggingface/org/m/', '/huggingface/org/m.git/']\n{}credentials_file = '{login}'\n",
        hub.route()
    );
    (settings, "authorization: Bearer node-0123456789abcdef")
}

/// The target of a URL at the node.
pub(super) fn at_node(url: &str) -> &str {
    let target = url.strip_prefix("http://node.example").or(url.strip_prefix("http://node"));
    target.unwrap_or_else(|| panic!("{url} leads past the node"))
}
