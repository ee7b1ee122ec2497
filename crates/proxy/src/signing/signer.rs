//! [`RequestSignature`]: signs a request at the moment at which it is sent.
use std::sync::{Arc, LazyLock};

use http::header::HOST;
use http::request::Parts;
use http::{HeaderValue, Request, Uri};
use reqsign_aws_v4::{Credential, EMPTY_STRING_SHA256, RequestSigner};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{Context, Error, SignRequest as _};
use ring::hmac;
use straightway_mirrors::Sha256;

/// The signer and the access key for a request to a bucket.
#[derive(Debug)]
pub(crate) struct RequestSignature {
    signer: RequestSigner,
    key: Arc<Credential>,
}

impl RequestSignature {
    pub(crate) fn new(region: &str, key: Arc<Credential>) -> Self {
        Self { signer: RequestSigner::new("s3", region), key }
    }

    /// Signs a bodiless request. The signature covers only the headers that S3 requires (`Host` and `x-amz-*`), because a proxy may change
    /// the others.
    pub(crate) async fn add_to(&self, head: &mut Parts) -> Result<(), Error> {
        static CONTEXT: LazyLock<Context> =
            LazyLock::new(|| Context::new().with_crypto(SigningCrypto));
        let (mut signed_head, ()) = Request::new(()).into_parts();
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        // The signing library requires an absolute URL, but signs the `Host` header. A dummy authority is therefore enough.
        signed_head.uri =
            Uri::builder().scheme("https").authority("s3").path_and_query(target).build()?;
        signed_head.method = head.method.clone();
        for (name, value) in &head.headers {
            if name == HOST || name.as_str().starts_with("x-amz-") {
                signed_head.headers.insert(name, value.clone());
            }
        }
        signed_head
            .headers
            .insert("x-amz-content-sha256", HeaderValue::from_static(EMPTY_STRING_SHA256));
        self.signer.sign_request(&CONTEXT, &mut signed_head, Some(&*self.key), None).await?;
        head.headers.extend(signed_head.headers);
        Ok(())
    }
}

/// Provides the program's SHA-256 and HMAC to the signing library, which has no cryptography of its own.
#[derive(Debug)]
struct SigningCrypto;

impl CryptoProvider for SigningCrypto {
    fn sha256(&self, input: &[u8]) -> Result<[u8; 32], Error> {
        Ok(Sha256::digest(input))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32], Error> {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input);
        tag.as_ref().try_into().map_err(|_| Error::unexpected("an HMAC has the wrong length"))
    }

    fn sha1(&self, _: &[u8]) -> Result<[u8; 20], Error> {
        Err(Error::unexpected("Signature Version 4 has no SHA-1"))
    }

    fn hmac_sha1(&self, _: &[u8], input: &[u8]) -> Result<[u8; 20], Error> {
        self.sha1(input)
    }
}
