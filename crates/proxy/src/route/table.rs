//! Generates `[[route]]` TOML tables for routes defined by command-line flags, so that a user can add more settings to them.
use percent_encoding::percent_decode_str;

use super::settings::{FieldChanges, HostHeader, OriginAddress};
use super::{Route, reading};

/// Maximum number of file name bytes to put in a generated path pattern, so that it stays within the pattern length limit.
const MAX_NAME_BYTES: usize = 120;

impl Route {
    /// Whether the route looks like one created by the `--origin` or `--mirror` flag, rather than by a configuration file.
    pub fn may_come_from_flags(&self) -> bool {
        let settings = &self.settings;
        let path = settings.mirror.as_ref().map_or("", |mirror| mirror.preset.about().path);
        settings.host.is_none()
            && settings.pattern.is_none()
            && settings.path == path
            && settings.cache
            && settings.credentials.is_none()
            && settings.bucket.is_none()
            && settings.request_headers == FieldChanges::default()
            && settings.response_headers == FieldChanges::default()
    }

    /// Returns the `[[route]]` TOML table equivalent to this route's `--mirror` flag. Returns `None` if the route is not a mirror.
    pub fn mirror_route_toml(&self) -> Option<String> {
        let mirror = self.settings.mirror.as_ref()?;
        let mut table = format!("[[route]]\nmirror = \"{}\"\n", mirror.preset.about().name);
        if !mirror.has_default_origin {
            let urls = self.settings.origins.iter().enumerate().filter_map(|(index, origin)| {
                let OriginAddress::Server { scheme, authority, path } = origin else { return None };
                let path = if index == 0 { &mirror.origin_path } else { path.as_ref()? };
                Some(format!("{scheme}://{authority}{path}"))
            });
            table.push_str(&origin_line(urls)?);
        }
        Some(table)
    }

    /// Generates a `[[route]]` TOML table that matches `path` with a narrow pattern, such as `/folder/name*`. The new route has this
    /// route's origins, but is not a mirror. Returns `None` if no pattern can express `path` safely.
    pub fn narrow_route_toml(&self, path: &str) -> Option<String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~@+=,:".contains(&byte);
        let (folder, name) = path.split_at(path.rfind('/')? + 1);
        // Patterns cannot contain percent escapes, so cut the name at the first special character. The trailing `*` matches the rest.
        let name =
            &name[..name.bytes().take(MAX_NAME_BYTES).take_while(|byte| is_plain(*byte)).count()];
        let decoded = percent_decode_str(path).decode_utf8().ok()?;
        let is_ambiguous = decoded.matches('/').count() != path.matches('/').count()
            || decoded.contains(char::is_control)
            || reading::all(path).any(|resolved| resolved.path != decoded.as_bytes());
        // An empty name gives the pattern `/folder/*`, which could also capture files that the mirror should serve.
        let is_too_broad = name.is_empty() && self.settings.mirror.is_some();
        if !folder.bytes().all(|byte| is_plain(byte) || byte == b'%')
            || is_ambiguous
            || is_too_broad
        {
            return None;
        }
        let rest = folder.strip_prefix(&self.settings.path)?.trim_start_matches('/');
        let urls = self.settings.origins.iter().map(|origin| match origin {
            OriginAddress::Server { scheme, authority, path: None } => {
                format!("{scheme}://{authority}")
            }
            OriginAddress::Server { scheme, authority, path: Some(base) } => {
                format!("{scheme}://{authority}{}/{rest}", base.trim_end_matches('/'))
            }
            OriginAddress::Folder(base) => {
                base.join(&*percent_decode_str(rest).decode_utf8_lossy()).display().to_string()
            }
        });
        let host_header = match &self.settings.host_header {
            HostHeader::Origin => String::new(),
            HostHeader::Client => "host_header = \"client\"\n".to_owned(),
            HostHeader::Fixed(host) => format!("host_header = \"{}\"\n", host.to_str().ok()?),
        };
        let host = self.settings.host.as_ref().map(|host| format!("host = \"{host}\"\n"));
        let host = host.unwrap_or_default();
        let origin = origin_line(urls)?;
        Some(format!("[[route]]\n{host}path = \"{folder}{name}*\"\n{origin}{host_header}"))
    }
}

fn origin_line(urls: impl Iterator<Item = String>) -> Option<String> {
    // Quote the URLs as JSON strings, which are valid TOML strings too.
    let quoted_urls: Vec<_> = urls.map(|url| serde_json::Value::from(url).to_string()).collect();
    match &quoted_urls[..] {
        [] => None,
        [only_url] => Some(format!("origin = {only_url}\n")),
        all_urls => Some(format!("origin = [{}]\n", all_urls.join(", "))),
    }
}
