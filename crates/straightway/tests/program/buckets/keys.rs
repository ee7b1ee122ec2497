//! Where the key for a bucket comes from.
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use reqsign_core::time::Timestamp;
use straightway_testing::http::Client;
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::wait_until;

use super::store::{KEY_FILE, SECRET, folder, route, signed_only, signer, start_in};
use crate::mirrors::Setup;

const SESSION: &str = "token-of-the-session";
const IDENTITY: &str = "token-of-the-identity";

/// Answers with the ID and the session token that it was asked with.
fn echo() -> Origin {
    signed_only(|asked| {
        let session = asked.field("x-amz-security-token").unwrap_or("-");
        Reply::ok(format!("{} {session}", signer(asked).unwrap())).with("cache-control: no-store")
    })
}

fn with_web_identity(bucket: &Origin, sts: &Origin) -> Setup {
    let dir = folder();
    let url = sts.url();
    fs::write(dir.path().join("identity"), IDENTITY).unwrap();
    fs::write(dir.path().join("profiles"), profile("default", "PROFILE")).unwrap();
    let variables = [
        ("AWS_ENDPOINT_URL_STS", &*url),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/reader"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "identity"),
        ("AWS_SHARED_CREDENTIALS_FILE", "profiles"),
        ("STRAIGHTWAY_LOG", "trace"),
    ];
    start_in(dir, &route(bucket, ""), &variables)
}

fn profile(name: &str, id: &str) -> String {
    format!("[{name}]\naws_access_key_id = {id}\naws_secret_access_key = {SECRET}\n")
}

fn assert_no_secret_is_shown(setup: &Setup) {
    let mut shown = setup.log();
    for path in ["/api/config", "/api/stats", "/metrics", "/api/explain?key=/m/a"] {
        shown += Client::connect(setup.node.admin).unwrap().get(path).unwrap().text();
    }
    for secret in [SECRET, SESSION, IDENTITY] {
        assert!(!shown.contains(secret), "{secret} is in {shown}");
    }
}

#[test]
fn the_file_goes_before_the_variables_and_those_before_the_profile() {
    let bucket = echo();
    let key = [
        ("AWS_ACCESS_KEY_ID", "VARIABLE"),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("AWS_SESSION_TOKEN", SESSION),
        ("STRAIGHTWAY_LOG", "trace"),
    ];
    let empty = [("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", "")];
    for (keys, variables, expected) in [
        (KEY_FILE, &key[..], "FILEKEY -"),
        ("", &key[..], &*format!("VARIABLE {SESSION}")),
        ("", &empty[..], "DEFAULT -"),
        ("", &[("AWS_PROFILE", "other")][..], "OTHER -"),
    ] {
        let dir = folder();
        let profiles = profile("default", "DEFAULT") + &profile("other", "OTHER");
        fs::create_dir(dir.path().join(".aws")).unwrap();
        fs::write(dir.path().join(".aws/credentials"), profiles).unwrap();
        let setup = start_in(dir, &route(&bucket, keys), variables);
        assert_eq!(setup.get("/m/a").1, expected);
        assert_no_secret_is_shown(&setup);
    }
}

#[test]
fn a_reload_reads_the_key_file_again() {
    let bucket = echo();
    let setup = start_in(folder(), &route(&bucket, KEY_FILE), &[]);
    fs::write(setup.dir.path().join("key"), format!("NEW:{SECRET}")).unwrap();
    setup.reload(&route(&bucket, KEY_FILE));
    assert_eq!(setup.get("/m/a").1, "NEW -");
}

#[test]
fn without_a_key_no_server_is_asked() {
    let bucket = echo();
    let metadata = Origin::start();
    let url = metadata.url();
    let variables = [
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*url),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url),
    ];
    let setup = start_in(folder(), &route(&bucket, ""), &variables);
    let (status, body) = setup.get("/m/a");
    assert!(status == 502 && body.contains("no key for the bucket"), "{body}");
    assert!(setup.log().contains("no key is set up"), "{}", setup.log());
    assert!(bucket.lines().is_empty() && metadata.lines().is_empty());
}

#[test]
fn the_key_of_a_web_identity_is_renewed_before_its_end() {
    let bucket = echo();
    let issued = AtomicUsize::new(0);
    let sts = Origin::answering(move |_| {
        let number = issued.fetch_add(1, SeqCst);
        let end = Timestamp::now() + Duration::from_mins(if number == 0 { 4 } else { 60 });
        Reply::ok(format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>ROLE{number}</AccessKeyId><SecretAccessKey>{SECRET}</SecretAccessKey>\
             <SessionToken>{SESSION}</SessionToken><Expiration>{end}</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        ))
    });
    let setup = with_web_identity(&bucket, &sts);
    assert_eq!(setup.get("/m/a").1, format!("ROLE0 {SESSION}"));
    wait_until("the second key is used", || {
        let (status, body) = setup.get("/m/a");
        assert_eq!(status, 200, "{body}");
        body.starts_with("ROLE1")
    });
    assert_eq!(sts.lines(), ["POST /", "POST /"]);
    let form = String::from_utf8(sts.asked("/").remove(0).body).unwrap();
    assert!(form.contains(&format!("WebIdentityToken={IDENTITY}")), "{form}");
    assert_no_secret_is_shown(&setup);
}

#[test]
fn a_web_identity_that_fails_is_logged_and_not_replaced_by_the_profile() {
    let refusal = format!(
        "<ErrorResponse><Error><Code>InvalidIdentityToken</Code><Message>{IDENTITY}</Message></Error></ErrorResponse>"
    );
    let bucket = echo();
    let mut sts = Origin::answering(move |_| Reply::ok(refusal.clone()).with_status(400));
    let setup = with_web_identity(&bucket, &sts);
    assert_eq!(setup.get("/m/a").0, 502);
    assert!(setup.log().contains("the web identity gives no key: InvalidIdentityToken"));
    sts.stop();
    wait_until("the log names the token service", || {
        assert_eq!(setup.get("/m/a").0, 502);
        setup.log().contains(&format!("to STS: {}", sts.url()))
    });
    assert!(bucket.lines().is_empty());
    assert_no_secret_is_shown(&setup);
}

#[test]
fn a_profile_that_windows_has_saved_gives_the_same_key() {
    let bucket = echo();
    let text = format!("\u{feff}{}aws_session_token = {SESSION}\n", profile("default", "ID"))
        .replace('\n', "\r\n");
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (keys, variables) in
        [(KEY_FILE, &[][..]), ("", &[("AWS_SHARED_CREDENTIALS_FILE", "key\r")][..])]
    {
        let dir = folder();
        fs::write(dir.path().join("key"), &bytes).unwrap();
        let setup = start_in(dir, &route(&bucket, keys), variables);
        assert_eq!(setup.get("/m/a").1, format!("ID {SESSION}"));
        assert_no_secret_is_shown(&setup);
    }
}
