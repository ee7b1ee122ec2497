//! Parses S3 credentials in the formats that AWS provides. Error messages never quote the input, because it is secret.
use serde_json::Value;
use straightway_proxy::access_key_error;
use straightway_proxy::route::BucketKey;

use super::secret_text::{
    Credentials, has_stray_quote, is_placeholder, strip_prefix_ignore_case, unquoted,
};

const NO_KEY_ERROR: &str = "holds no key of a bucket; write KEY_ID:SECRET in it, or use a profile, variables, CSV or JSON as AWS gives them";
const SEVERAL_KEYS_ERROR: &str = "holds several keys or profiles; keep one, or leave credentials_file out and set AWS_SHARED_CREDENTIALS_FILE and AWS_PROFILE";
const INDIRECT_KEY_ERROR: &str = "names a role, a program or SSO, which the node does not use; write the output of `aws configure export-credentials` into it";
const STRAY_TEXT_ERROR: &str = "has a placeholder, a comment or other text beside a value; put each value on a line of its own";

/// Parses the text of an S3 credentials file. `sends_token` is true if the route's request headers already supply a session token, so that
/// the file need not contain one.
///
/// # Errors
/// Returns a message to be printed after the file's name.
pub(super) fn read(text: &str, sends_token: bool) -> Result<BucketKey, String> {
    let KeyParts { id, secret, token } = KeyParts::parse(text.trim())?;
    let id = id.unwrap_or_default();
    let secret = secret.unwrap_or_default();
    match access_key_error(&id, &secret, sends_token || token.is_some()) {
        Some(flaw) => Err(format!("holds a key that {flaw}")),
        None => Ok(BucketKey::new(&id, &secret).with_session_token(token)),
    }
}

#[derive(Default)]
struct KeyParts {
    id: Option<String>,
    secret: Option<String>,
    token: Option<String>,
}

impl KeyParts {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = text.split(['\r', '\n']).map(str::trim);
        let lines: Vec<_> =
            lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';'])).collect();
        let is_id = |name: &str| normalize_name(name) == "accesskeyid";
        let mut parts = Self::default();
        if text.starts_with('{') {
            let json =
                serde_json::from_str(text).map_err(|_| "is no valid JSON; save the key again")?;
            parts.add_json(&json)?;
        } else if let [line] = lines[..]
            && let Ok(Credentials::Login(login)) = Credentials::parse(line)
            && let Some((id, secret)) = login.split_once(':')
        {
            parts.id = Some(id.to_owned());
            parts.secret = Some(secret.to_owned());
        } else if let [header_row, rows @ ..] = &lines[..]
            && header_row.split([',', ';']).any(is_id)
        {
            parts.add_csv(header_row, rows)?;
        } else {
            parts.add_assignments(&lines)?;
        }
        if parts.id.is_none() && parts.secret.is_none() { Err(NO_KEY_ERROR) } else { Ok(parts) }
    }

    /// Collects S3 credential fields from a JSON object and its nested objects. The JSON parser's depth limit bounds the recursion.
    fn add_json(&mut self, json: &Value) -> Result<(), &'static str> {
        json.as_object().into_iter().flatten().try_for_each(|(name, value)| match value {
            Value::String(text) => self.add(name, text),
            _ => self.add_json(value),
        })
    }

    /// Collects S3 credential fields from a CSV file of the AWS console. Also accepts semicolons, which Excel uses as separators in some
    /// locales.
    fn add_csv(&mut self, header_row: &str, rows: &[&str]) -> Result<(), &'static str> {
        let separator = if header_row.contains(',') { ',' } else { ';' };
        rows.iter().try_for_each(|row| {
            if row.matches(separator).count() != header_row.matches(separator).count() {
                return Err(
                    "has a row that does not fit its column names; write KEY_ID:SECRET in it",
                );
            }
            let mut cells = header_row.split(separator).zip(row.split(separator));
            cells.try_for_each(|(name, value)| self.add(name, unquoted(value)))
        })
    }

    /// Collects S3 credential fields from an AWS profile or from shell variable assignments.
    fn add_assignments(&mut self, lines: &[&str]) -> Result<(), &'static str> {
        if lines.iter().filter(|line| line.starts_with('[')).count() > 1 {
            return Err(SEVERAL_KEYS_ERROR);
        }
        for line in lines {
            let assignment = ["export ", "set ", "$env:"]
                .into_iter()
                .find_map(|prefix| strip_prefix_ignore_case(line, prefix));
            if let Some((name, value)) = unquoted(assignment.unwrap_or(line)).split_once(['=', ':'])
            {
                self.add(name, unquoted(value))?;
            }
        }
        Ok(())
    }

    /// Sets the credential field called `name`. Ignores unrelated names, such as `region`.
    fn add(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let field = match &*normalize_name(name) {
            _ if value.is_empty() => return Ok(()),
            "accesskeyid" | "accesskey" => &mut self.id,
            "secretaccesskey" | "secretkey" => &mut self.secret,
            "sessiontoken" | "securitytoken" | "token" => &mut self.token,
            "rolearn" | "credentialprocess" | "ssosession" | "ssostarturl" => {
                return Err(INDIRECT_KEY_ERROR);
            }
            _ => return Ok(()),
        };
        let is_word =
            value.bytes().all(|byte| byte.is_ascii_graphic()) && !value.ends_with([',', ';']);
        if !is_word || is_placeholder(value) || has_stray_quote(value) {
            return Err(STRAY_TEXT_ERROR);
        }
        if field.get_or_insert_with(|| value.to_owned()) == value {
            Ok(())
        } else {
            Err(SEVERAL_KEYS_ERROR)
        }
    }
}

/// Normalizes a field name, so that `aws_access_key_id`, `AccessKeyId` and `Access key ID` compare equal.
fn normalize_name(name: &str) -> String {
    let name = unquoted(name);
    strip_prefix_ignore_case(name, "aws")
        .unwrap_or(name)
        .replace([' ', '_'], "")
        .to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_aws_are_understood() {
        let key = BucketKey::new("ID", "s/+=");
        for text in [
            "ID:s/+=",
            "# models\nID:s/+=",
            "[profile a]\nregion = r\naws_access_key_id = ID\naws_secret_access_key = s/+=\naws_session_token =",
            "Access key ID,Secret access key\nID,s/+=\n",
            "User name;Password;Access key ID;Secret access key\nme;;\"ID\";s/+=",
            "AWSAccessKeyId=ID\nAWSSecretKey=s/+=",
            r#"{"AccessKey":{"UserName":"me","AccessKeyId":"ID","SecretAccessKey":"s/+="}}"#,
        ] {
            assert_eq!(read(text, false), Ok(key.clone()), "{text}");
            assert_eq!(read(&text.replace('\n', "\r\n"), false), Ok(key.clone()), "{text}");
        }
        let key = key.with_session_token(Some("t==".into()));
        for line in ["%=@", "export %=\"@\"", "SET %=@", "set \"%=@\"", "$Env:%=\"@\"", "%: @"] {
            let lines = [
                ("AWS_ACCESS_KEY_ID", "ID"),
                ("AWS_SECRET_ACCESS_KEY", "s/+="),
                ("AWS_SESSION_TOKEN", "t=="),
            ]
            .map(|(name, value)| line.replace('%', name).replace('@', value));
            assert_eq!(read(&lines.join("\r\n"), false), Ok(key.clone()), "{line}");
        }
        assert_eq!(read("accesskey:a b:c", false), Ok(BucketKey::new("accesskey", "a b:c")));
        assert!(read("ASIAIOSFODNN7EXAMPLE:s", true).is_ok());
    }

    #[test]
    fn a_text_that_would_give_a_wrong_signature_is_refused() {
        for (text, words) in [
            ("", "no key"),
            ("s3cret", "no key"),
            ("A:s3cret\nB:s3cret", "no key"),
            ("{\"AccessKeyId\":\"s3cret\"", "JSON"),
            ("aws_secret_access_key = s3cret", "lacks its ID"),
            ("ASIAIOSFODNN7EXAMPLE:s3cret", "temporary"),
            ("ASIAIOSFODNN7EXAMPLE:s3cret:token", "around its secret"),
            ("AKIAIOSFODNN7EXAMPLE:s3cret # mine", "around its secret"),
            ("bucket:AKIAIOSFODNN7EXAMPLE:s3cret", "ID first"),
            ("[a]\naws_access_key_id=A\n[b]\naws_secret_access_key=s3cret", "several"),
            ("Access key ID,Secret access key\nA,s3cret\nB,s3cret", "several"),
            ("Password,Access key ID,Secret access key\n\"a,b\",A,s3cret", "column"),
            ("aws_access_key_id=A\naws_secret_access_key=s3cret\nrole_arn=arn:r", "role"),
            ("aws_access_key_id=A\naws_secret_access_key=s3cret # mine", "comment"),
            ("AWS_ACCESS_KEY_ID=A AWS_SECRET_ACCESS_KEY=s3cret", "line of its own"),
        ] {
            let why = read(text, false).expect_err(text);
            assert!(why.contains(words) && !why.contains("s3cret"), "{text}: {why}");
        }
    }
}
