//! [`S3Client`]: reads the bucket `huggingface` of a node, with signed URLs.
use std::net::SocketAddr;

use data_encoding::BASE64;
use ring::hmac;
use straightway_testing::Node;
use straightway_testing::http::{Answer, Incoming};

pub struct S3Client {
    address: SocketAddr,
    /// The key ID and the secret.
    login: Option<(&'static str, &'static str)>,
}

impl S3Client {
    pub fn anonymous(node: &Node) -> Self {
        let address = node.lines.iter().find_map(|line| line.strip_prefix("listening s3 http://"));
        Self { address: address.unwrap().parse().unwrap(), login: None }
    }

    pub fn signing(node: &Node, key_id: &'static str, secret: &'static str) -> Self {
        Self { login: Some((key_id, secret)), ..Self::anonymous(node) }
    }

    /// A target that begins with a slash names its bucket itself.
    pub fn request(&self, method: &str, target: &str, fields: &[&str]) -> Answer {
        let (key, query) = target.split_once('?').unwrap_or((target, "x-id=GetObject"));
        let path =
            if key.starts_with('/') { key.to_owned() } else { format!("/huggingface/{key}") };
        let signature = self.login.map(|(key_id, secret)| {
            let expires = straightway_proxy::clock::now_ms() / 1000 + 3600;
            let secret = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
            let tag = hmac::sign(&secret, format!("{method}\n\n\n{expires}\n{path}").as_bytes());
            let tag = BASE64.encode(tag.as_ref()).replace('+', "%2B").replace('=', "%3D");
            format!("&AWSAccessKeyId={key_id}&Expires={expires}&Signature={tag}")
        });
        let target = format!("{path}?{query}{}", signature.unwrap_or_default());
        Incoming::open(self.address, method, &target, fields).unwrap().whole().unwrap()
    }

    /// The text of a file, or the code of the error.
    pub fn read(&self, key: &str) -> String {
        let answer = self.request("GET", key, &[]);
        if answer.status == 200 {
            answer.text().to_owned()
        } else {
            elements(&answer, "Code").concat()
        }
    }

    /// The keys and common prefixes, or the code of the error. Further parameters may follow the prefix.
    pub fn list(&self, prefix: &str) -> Vec<String> {
        let answer = self.request("GET", &format!("?list-type=2&prefix={prefix}"), &[]);
        ["Key", "CommonPrefixes><Prefix", "Code"].map(|name| elements(&answer, name)).concat()
    }
}

/// The texts of the XML elements with this name.
pub fn elements(answer: &Answer, name: &str) -> Vec<String> {
    let start = format!("<{name}>");
    answer
        .text()
        .split(&start)
        .skip(1)
        .map(|rest| rest.split('<').next().unwrap().replace("&quot;", "\""))
        .collect()
}
