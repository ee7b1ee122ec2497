//! [`ReadOnlyPost`]: the `POST` requests with which clients only read from a service.
use crate::lfs::{LFS_JSON, LfsBatch};

/// An endpoint that a client may `POST` to without the permission to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOnlyPost<'a> {
    /// Reads whatever its body is, such as `npm audit` or `git fetch`.
    Plain,
    /// A hub's `paths-info`. It reveals only data that a `GET` reveals too, so it may use the route's credentials.
    PathsInfo,
    /// A Git LFS batch for this repository, without `.git`. Only the body tells a download from an upload.
    LfsBatch(&'a str),
    /// The XML-RPC endpoint of a Python index. Only the body tells `pip search` from an upload.
    XmlRpc,
}

impl<'a> ReadOnlyPost<'a> {
    /// Classifies a path as a Git endpoint of a repository that `is_repository` accepts.
    pub(crate) fn of_git(path: &'a str, is_repository: impl Fn(&str) -> bool) -> Option<Self> {
        if let Some(repository) = path.strip_suffix("/git-upload-pack") {
            return is_repository(repository).then_some(Self::Plain);
        }
        let repository = path.strip_suffix("/info/lfs/objects/batch")?;
        let repository = repository.strip_suffix(".git").unwrap_or(repository);
        is_repository(repository).then_some(Self::LfsBatch(repository))
    }

    /// For an endpoint that takes writes too, returns the media type and the body to send in place of `body`. Returns `None` unless `body`
    /// is known to be a read.
    pub fn checked_body(self, body: &[u8]) -> Option<(&'static str, String)> {
        match self {
            Self::Plain | Self::PathsInfo => None,
            // Serialize the batch again, because the service's parser may find another operation in the client's text.
            Self::LfsBatch(_) => Some((LFS_JSON, LfsBatch::parse_download(body)?.to_json())),
            Self::XmlRpc => {
                let call = str::from_utf8(body).ok()?;
                let (_, parameters) = call.split_once("<methodName>search</methodName>")?;
                let start = "<?xml version='1.0'?>\n<methodCall>\n<methodName>search</methodName>";
                (!parameters.contains("methodName"))
                    .then(|| ("text/xml", format!("{start}{parameters}")))
            }
        }
    }
}
