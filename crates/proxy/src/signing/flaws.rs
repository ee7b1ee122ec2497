//! Detects malformed S3 access keys, which could only produce invalid signatures.

/// Checks an S3 access key for obvious mistakes. Returns a fragment of an error message, such as `lacks its ID or its secret`. The check is
/// lenient, because stores other than AWS allow almost any secret.
pub fn access_key_error(id: &str, secret: &str, has_session_token: bool) -> Option<&'static str> {
    let is_stray = |char: char| !char.is_ascii_graphic() || "\"',;".contains(char);
    if id.is_empty() || secret.is_empty() {
        Some("lacks its ID or its secret; give both")
    } else if id.contains(is_stray) {
        Some("has spaces, quotes or other text around its ID; remove them")
    } else if !is_aws_key_id(id) {
        let is_swapped = secret.split(':').any(is_aws_key_id);
        is_swapped.then_some("has its ID in the place of the secret; put the ID first")
    } else if secret.contains(is_stray) || secret.contains(':') {
        Some(
            "has other text around its secret; remove it, and give a session token as aws_session_token",
        )
    } else if id.starts_with("ASIA") && !has_session_token {
        Some(
            "is temporary, and lacks its session token; give aws_access_key_id, aws_secret_access_key and aws_session_token",
        )
    } else {
        None
    }
}

fn is_aws_key_id(text: &str) -> bool {
    text.len() == 20
        && (text.starts_with("AKIA") || text.starts_with("ASIA"))
        && text.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit())
}
