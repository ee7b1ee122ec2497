//! Finds the capitalizations under which a name is stored. Keys are spelled as the client has asked, but a hub ignores the case.
use super::responses::ResponseStore;

impl ResponseStore {
    /// Returns the beginnings of keys that equal `prefix`, except for the case of the letters after `root`. Skips the keys between them.
    pub(crate) async fn capitalizations(&self, root: &str, prefix: &str) -> Vec<String> {
        let mut found = Vec::new();
        let Some(name) = prefix.strip_prefix(root) else { return found };
        let mut next = Some(name.to_ascii_uppercase());
        while let Some(spelling) = next
            && let Some(key) = self.keys_after(root, &format!("{root}{spelling}"), 1).await.pop()
        {
            found.extend(
                key.get(..prefix.len())
                    .filter(|start| start.eq_ignore_ascii_case(prefix))
                    .map(str::to_owned),
            );
            next = key.strip_prefix(root).and_then(|path| capitalization_after(name, path));
        }
        found
    }
}

/// The first capitalization of `name` that sorts after `path`.
fn capitalization_after(name: &str, path: &str) -> Option<String> {
    let common_len = name
        .bytes()
        .zip(path.bytes())
        .take_while(|(left, right)| left.eq_ignore_ascii_case(right))
        .count();
    name.bytes().enumerate().take(common_len + 1).rev().find_map(|(index, byte)| {
        let cases = [byte.to_ascii_uppercase(), byte.to_ascii_lowercase()];
        let higher = cases.into_iter().find(|case| Some(case) > path.as_bytes().get(index))?;
        let rest = name.as_bytes()[index + 1..].to_ascii_uppercase();
        String::from_utf8([&path.as_bytes()[..index], &[higher], &rest].concat()).ok()
    })
}
