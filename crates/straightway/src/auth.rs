//! Token-based access control for reading and changing objects.
//!
//! A node without tokens lets every client read and change everything. As soon as there is a token, each change needs one that
//! allows it. So does reading a private path. The tokens are replaced as a whole while the node runs.
mod changes;
mod credentials;
mod paths;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::HeaderMap;
use parking_lot::RwLock;
use straightway_mirrors::Sha256;

pub(crate) use self::changes::TokenChange;
use self::paths::PathPrefixes;
use crate::config::groups::AccessSettings;
use crate::config::secret_text::node_token;
use crate::config::settings::{Secret, TokenAccess, TokenSettings};
use crate::config::token_file;
use crate::feed::TokenValidity;

/// A node's access tokens and private paths, which together decide whether a request is authorized.
#[derive(Debug)]
pub(crate) struct Tokens {
    /// Whether any path is private, meaning that reading it requires a token. If false, reads skip the token check.
    has_private_paths: AtomicBool,
    rules: RwLock<AccessRules>,
}

#[derive(Debug, Default)]
struct AccessRules {
    tokens: Vec<Token>,
    private_paths: PathPrefixes,
    settings: AccessSettings,
}

/// An access token and its rights. Presented tokens are matched against its SHA-256 digest.
#[derive(Debug)]
struct Token {
    digest: [u8; 32],
    /// The token itself, which is needed only to verify S3 signatures.
    secret: Secret,
    name: Arc<str>,
    access: TokenAccess,
    /// The path prefixes that the token is limited to. `None` if the token is valid for all paths.
    paths: Option<PathPrefixes>,
    /// Lets event feed subscriptions detect that their token was revoked. Each subscription holds a weak reference to this `Arc`. A reload
    /// drops the `Arc` if the token loses feed access or its access level is lowered.
    permits: Arc<()>,
}

/// An operation that requires authorization. Paths are percent-encoded, as in a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum GuardedAction<'a> {
    /// Read the object with this path.
    Read(&'a str),
    /// Store or remove the object with this path.
    Write(&'a str),
    /// List the keys below a path. Reading the event feed counts as listing, because events reveal all keys.
    List(&'a str),
    /// Purge anything.
    Purge,
    /// Perform an operation that needs an admin token, such as an import or export.
    Manage,
}

/// Why an operation is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenRefusal {
    /// The request has no token of this node.
    Unknown,
    /// The token does not allow the operation.
    Forbidden,
}

impl Tokens {
    /// Creates the token set from the settings.
    pub(crate) fn new(settings: &AccessSettings) -> Self {
        let rules = AccessRules::new(settings);
        Self {
            has_private_paths: AtomicBool::new(rules.has_private_paths()),
            rules: RwLock::new(rules),
        }
    }

    /// Replaces all tokens and the list of private paths by those of the settings.
    pub(crate) fn replace(&self, settings: &AccessSettings) {
        let mut new_rules = AccessRules::new(settings);
        let mut current_rules = self.rules.write();
        for token in
            new_rules.tokens.iter_mut().filter(|token| token.allows(GuardedAction::List("/")))
        {
            let old_token = current_rules.feed_reader(&token.digest);
            if let Some(old_token) = old_token.filter(|old_token| old_token.access <= token.access)
            {
                token.permits = Arc::clone(&old_token.permits);
            }
        }
        self.has_private_paths.store(new_rules.has_private_paths(), Ordering::Relaxed);
        *current_rules = new_rules;
    }

    /// The settings that are in force.
    pub(crate) fn settings(&self) -> AccessSettings {
        self.rules.read().settings.clone()
    }

    /// Whether the node has any tokens.
    pub(crate) fn has_any(&self) -> bool {
        !self.rules.read().tokens.is_empty()
    }

    /// Whether some paths cannot be read without a token.
    pub(crate) fn has_private_paths(&self) -> bool {
        self.has_private_paths.load(Ordering::Relaxed)
    }

    /// Whether a path, written as in a request, cannot be read without a token.
    pub(crate) fn is_private(&self, path: &str) -> bool {
        self.rules.read().private_paths.may_match(path)
    }

    /// Whether a client may be allowed to read some paths below `folder`, but not others.
    pub(crate) fn has_mixed_rights(&self, folder: &str) -> bool {
        let rules = self.rules.read();
        let divides = |paths: &PathPrefixes| {
            paths.iter().any(|path| path.starts_with(folder)) && !paths.always_match(folder)
        };
        let mut token_paths = rules.tokens.iter().filter_map(|token| token.paths.as_ref());
        divides(&rules.private_paths)
            || rules.private_paths.may_match(folder) && token_paths.any(divides)
    }

    /// Returns the private paths that differ from one of `paths` only in letter case. For example, if `/Org/` is a private prefix, `/org/a`
    /// gives `/Org/a`.
    pub(crate) fn private_case_variants(&self, paths: &[String]) -> Vec<String> {
        let rules = self.rules.read();
        paths.iter().flat_map(|path| rules.private_paths.case_variants(path)).collect()
    }

    /// Checks whether a request with these headers may perform `action`.
    pub(crate) fn authorize(
        &self,
        headers: &HeaderMap,
        action: GuardedAction<'_>,
    ) -> Result<(), TokenRefusal> {
        let rules = self.rules.read();
        if !rules.requires_token(action) {
            return Ok(());
        }
        credentials::extract_secret(headers)
            .map_or(Err(TokenRefusal::Unknown), |secret| rules.authorize(&secret, action))
    }

    /// Checks that the request has a token that allows at least one of `actions`. Requires a token even for operations that are normally
    /// public.
    pub(crate) fn authorize_any<'a>(
        &self,
        headers: &HeaderMap,
        actions: impl Iterator<Item = GuardedAction<'a>>,
    ) -> Result<(), TokenRefusal> {
        let secret = credentials::extract_secret(headers).ok_or(TokenRefusal::Unknown)?;
        let rules = self.rules.read();
        actions.map(|action| rules.authorize(&secret, action)).reduce(Result::or).unwrap_or(Ok(()))
    }

    /// Returns the name of the token that the request presents, if the node knows that token.
    pub(crate) fn presented_name(&self, headers: &HeaderMap) -> Option<Arc<str>> {
        let digest = digest(&credentials::extract_secret(headers)?);
        self.rules.read().tokens_with_digest(&digest).next().map(|token| token.name.clone())
    }

    /// Returns the highest access level that the request's token has for any path, if the node knows that token.
    pub(crate) fn presented_access(&self, headers: &HeaderMap) -> Option<TokenAccess> {
        let digest = digest(&credentials::extract_secret(headers)?);
        self.rules.read().tokens_with_digest(&digest).map(|token| token.access).max()
    }

    /// Returns the secrets of all tokens called `name`. Several tokens may share a name.
    pub(crate) fn secrets_named(&self, name: &str) -> Vec<Secret> {
        let rules = self.rules.read();
        let matching_tokens = rules.tokens.iter().filter(|token| &*token.name == name);
        matching_tokens.map(|token| token.secret.clone()).collect()
    }

    /// Returns the percent-decoded path prefixes that determine what this request may access: all private prefixes, and any prefixes that
    /// its token is limited to. Empty if the request has no token.
    pub(crate) fn access_boundaries(&self, headers: &HeaderMap) -> Vec<String> {
        let Some(secret) = credentials::extract_secret(headers) else { return Vec::new() };
        let digest = digest(&secret);
        let rules = self.rules.read();
        let token_paths =
            rules.tokens_with_digest(&digest).filter_map(|token| token.paths.as_ref());
        token_paths
            .chain([&rules.private_paths])
            .flat_map(PathPrefixes::iter)
            .map(String::from)
            .collect()
    }

    /// Authorizes a subscription to the event feed with the most privileged of the client's tokens. `extra_secrets` has the tokens sent
    /// outside the `Authorization` header. Returns a permit that tracks whether the chosen token stays valid, or `None` if no token may
    /// read the feed.
    pub(crate) fn feed_permit(
        &self,
        headers: &HeaderMap,
        extra_secrets: impl Iterator<Item = Vec<u8>>,
    ) -> Option<TokenValidity> {
        let rules = self.rules.read();
        let secrets = extra_secrets.chain(credentials::extract_secret(headers).map(Vec::from));
        let tokens = secrets.filter_map(|secret| rules.feed_reader(&digest(&secret)));
        let token = tokens.max_by_key(|token| token.access)?;
        Some(TokenValidity(Arc::downgrade(&token.permits)))
    }

    /// Whether `secret` is a token that allows `action`.
    pub(crate) fn secret_allows(&self, secret: &[u8], action: GuardedAction<'_>) -> bool {
        self.rules.read().authorize(secret, action).is_ok()
    }

    /// Whether any `Authorization` header contains one of this node's tokens, even a token that grants nothing for this request. Such a
    /// token must not be forwarded to an origin.
    pub(crate) fn is_any_presented(&self, headers: &HeaderMap) -> bool {
        credentials::all_secrets(headers).any(|secret| self.has(&secret))
    }

    /// Whether `secret` is one of this node's tokens, whatever it allows.
    pub(crate) fn has(&self, secret: &[u8]) -> bool {
        self.rules.read().tokens_with_digest(&digest(secret)).count() > 0
    }
}

impl AccessRules {
    fn new(settings: &AccessSettings) -> Self {
        // Ignore `insecure`, which affects only the validation of the settings and grants no access.
        let AccessSettings { tokens, private_paths: private, insecure: _ } = settings;
        // For a token file line such as `TOKEN=abc`, accept both `abc` and the whole line. The CLI sends `abc`, but a script that copies
        // the file into a header sends the whole line.
        let tokens = tokens.iter().flat_map(|token| {
            let secrets = token_file::tokens(&token.secret).flat_map(|line| {
                let bare_token = node_token(line);
                std::iter::once(line).chain((bare_token != line).then_some(bare_token))
            });
            secrets.map(move |secret| Token::new(secret, token))
        });
        Self {
            tokens: tokens.collect(),
            private_paths: PathPrefixes::new(private),
            settings: settings.clone(),
        }
    }

    fn has_private_paths(&self) -> bool {
        !self.private_paths.is_empty()
    }

    /// Whether `action` needs a token.
    fn requires_token(&self, action: GuardedAction<'_>) -> bool {
        match action {
            GuardedAction::Read(path) => self.private_paths.may_match(path),
            _ => !self.tokens.is_empty(),
        }
    }

    /// Finds the most privileged token with this digest that may read the event feed.
    fn feed_reader(&self, digest: &[u8; 32]) -> Option<&Token> {
        let readers = self
            .tokens
            .iter()
            .filter(|token| token.has_digest(digest) && token.allows(GuardedAction::List("/")));
        readers.max_by_key(|token| token.access)
    }

    fn authorize(&self, secret: &[u8], action: GuardedAction<'_>) -> Result<(), TokenRefusal> {
        let digest = digest(secret);
        let mut refusal = TokenRefusal::Unknown;
        for token in self.tokens_with_digest(&digest) {
            if token.allows(action) {
                return Ok(());
            }
            refusal = TokenRefusal::Forbidden;
        }
        Err(refusal)
    }

    /// The tokens with this digest. The configuration may list one token several times, with different rights for different
    /// paths.
    fn tokens_with_digest(&self, digest: &[u8; 32]) -> impl Iterator<Item = &Token> {
        self.tokens.iter().filter(|token| token.has_digest(digest))
    }
}

impl Token {
    fn new(secret: &str, settings: &TokenSettings) -> Self {
        Self {
            digest: digest(secret.as_bytes()),
            secret: Secret::new(secret),
            name: settings.display_name().into(),
            access: settings.access,
            paths: (!settings.paths.is_empty()).then(|| PathPrefixes::new(&settings.paths)),
            permits: Arc::default(),
        }
    }

    /// Whether `presented` is the digest of this token. Compares in constant time.
    fn has_digest(&self, presented: &[u8; 32]) -> bool {
        let diff_bits = presented
            .iter()
            .zip(&self.digest)
            .fold(0, |diff_bits, (presented, expected)| diff_bits | (presented ^ expected));
        std::hint::black_box(diff_bits) == 0
    }

    fn allows(&self, action: GuardedAction<'_>) -> bool {
        match action {
            GuardedAction::Read(path) | GuardedAction::List(path) => {
                self.paths.as_ref().is_none_or(|paths| paths.always_match_folder(path))
            }
            GuardedAction::Write(path) => {
                self.access >= TokenAccess::Write
                    && self.paths.as_ref().is_none_or(|paths| paths.always_match(path))
            }
            GuardedAction::Purge => self.access >= TokenAccess::Write && self.paths.is_none(),
            GuardedAction::Manage => self.access == TokenAccess::Admin,
        }
    }
}

fn digest(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use http::header::AUTHORIZATION;

    use super::*;
    use crate::config::settings::Secret;

    /// A token for everything, and three with limits.
    fn tokens() -> Tokens {
        let token = |secret, path: &str, access| {
            let mut token = TokenSettings::new(Secret::new(secret), access);
            token.paths.extend(path.parse());
            token
        };
        let mut settings = AccessSettings::default();
        settings.private_paths.extend("/a/".parse());
        settings.tokens = vec![
            token("s3cret", "", TokenAccess::Admin),
            token("reader", "", TokenAccess::Read),
            token("ci", "/a/", TokenAccess::Write),
            token("both", "/a/", TokenAccess::Read),
            token("both", "/b/", TokenAccess::Write),
        ];
        Tokens::new(&settings)
    }

    #[test]
    fn only_the_whole_token_under_the_right_scheme_is_admitted() {
        let tokens = tokens();
        let admits = |value: &'static str| {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]);
            assert_eq!(
                tokens.is_any_presented(&headers),
                tokens.authorize(&headers, GuardedAction::Manage).is_ok()
            );
            tokens.authorize(&headers, GuardedAction::Manage).is_ok()
        };
        assert!(admits("Bearer s3cret") && admits("bearer  s3cret"));
        assert!(admits("Basic Y2k6czNjcmV0") && admits("basic OnMzY3JldA=="), "as a password");
        for wrong in ["Bearer s3cre", "Bearer s3cret2", "Basic s3cret", "s3cret", "Bearer", ""] {
            assert!(!admits(wrong), "{wrong}");
        }
        assert_eq!(
            tokens.authorize(&HeaderMap::new(), GuardedAction::Manage),
            Err(TokenRefusal::Unknown)
        );
    }

    #[test]
    fn a_token_among_several_values_is_seen_but_grants_nothing() {
        let tokens = tokens();
        for (lines, is_shown) in [
            (&["Bearer s3cret", "Bearer s3cret"][..], true),
            (&["Bearer other", "Basic Y2k6czNjcmV0"], true),
            (&["Bearer reader", "Digest x"], true),
            (&["Bearer other, Bearer s3cret"], true),
            // As the user name.
            (&["Basic czNjcmV0Onh5"], true),
            (&["Bearer other", "Bearer another"], false),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(AUTHORIZATION, HeaderValue::from_static(line));
            }
            assert_eq!(tokens.is_any_presented(&headers), is_shown, "{lines:?}");
            assert_eq!(
                tokens.authorize(&headers, GuardedAction::List("/")),
                Err(TokenRefusal::Unknown),
                "{lines:?}"
            );
        }
    }

    #[test]
    fn a_token_allows_what_its_path_and_access_say() {
        use GuardedAction::{List, Manage, Purge, Read, Write};
        let tokens = tokens();
        let open = HeaderMap::new();
        assert!(tokens.has_private_paths() && tokens.authorize(&open, Read("/b/1")).is_ok());
        assert_eq!(tokens.authorize(&open, Read("/b/../a/1")), Err(TokenRefusal::Unknown));
        for (secret, allowed, refused) in [
            ("s3cret", &[Read("/a/1"), Write("/b"), List("/"), Purge, Manage][..], &[][..]),
            ("reader", &[Read("/a/1"), List("/")], &[Write("/a/1"), Purge, Manage]),
            (
                "ci",
                &[Read("/a/1"), Write("/a/1")],
                &[Write("/a"), Write("/a/../b"), List("/"), Purge, Manage],
            ),
            ("both", &[Read("/a/1"), Write("/b/1")], &[Write("/a/1")]),
        ] {
            for act in allowed {
                assert!(tokens.secret_allows(secret.as_bytes(), *act), "{secret} {act:?}");
            }
            let headers = HeaderMap::from_iter([(
                AUTHORIZATION,
                HeaderValue::try_from(format!("Bearer {secret}")).expect("a value"),
            )]);
            for act in refused {
                assert_eq!(
                    tokens.authorize(&headers, *act),
                    Err(TokenRefusal::Forbidden),
                    "{secret} {act:?}"
                );
            }
        }
    }

    #[test]
    fn a_feed_outlasts_a_rotation_only_with_the_new_token() {
        let access = |lines: &str| AccessSettings {
            tokens: vec![TokenSettings::new(Secret::new(lines), TokenAccess::Read)],
            ..AccessSettings::default()
        };
        let tokens = Tokens::new(&access("old\nnew"));
        assert_eq!(tokens.secrets_named("read"), ["old", "new"].map(Secret::new), "for signatures");
        let [old, new] = [b"old", b"new"].map(|secret| {
            tokens.feed_permit(&HeaderMap::new(), std::iter::once(secret.to_vec())).unwrap()
        });
        tokens.replace(&access("new"));
        assert!(old.is_revoked() && !new.is_revoked());
    }

    #[test]
    fn without_tokens_everything_is_allowed() {
        let tokens = Tokens::new(&AccessSettings::default());
        assert!(!tokens.has_any() && !tokens.has_private_paths());
        for act in [
            GuardedAction::Read("/a"),
            GuardedAction::Write("/a"),
            GuardedAction::List("/"),
            GuardedAction::Purge,
            GuardedAction::Manage,
        ] {
            assert_eq!(tokens.authorize(&HeaderMap::new(), act), Ok(()));
        }
    }
}
