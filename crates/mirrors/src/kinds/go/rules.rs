//! Takes the refused versions off a module's list, and off the document of its latest version.
use serde_json::json;

use super::paths::{extension_of, unescape};
use super::versions::rank;
use crate::path::percent_decode;
use crate::preset::{FilteredList, PLAIN_TEXT, ReleaseRules, VersionList};
use crate::record::rules::ok_response;

const LIST: &str = "/@v/list";
const LATEST: &str = "/@latest";

pub(super) struct ModuleListRules;

impl ReleaseRules for ModuleListRules {
    fn has_dates(&self) -> bool {
        false
    }

    // `go` reads the `go.mod` of every version that any module requires, even to move off it. That file has no code.
    fn is_needed_to_pass_over(&self, file: &str) -> bool {
        extension_of(file) == "mod"
    }

    fn version_list(&self, path: &str) -> Option<VersionList> {
        let decoded = percent_decode(path);
        let name = [LIST, LATEST].into_iter().find(|name| decoded.ends_with(name))?;
        let package = unescape(decoded.strip_suffix(name)?);
        // The module keeps the client's spelling, so that both documents are of one module.
        let module = path.rsplitn(name.matches('/').count() + 1, '/').last()?;
        Some(VersionList { package, path: format!("{module}{LIST}"), filter })
    }
}

fn filter(path: &str, list: &str, is_refused: &mut dyn FnMut(&str) -> bool) -> FilteredList {
    // A line may have a time after its version.
    let lines = list.lines().filter_map(|line| Some((line.split_whitespace().next()?, line)));
    let (refused, allowed): (Vec<_>, Vec<_>) = lines.partition(|(version, _)| is_refused(version));
    if refused.is_empty() {
        return FilteredList::Unchanged;
    }
    if percent_decode(path).ends_with(LIST) {
        let text = allowed.into_iter().flat_map(|(_, line)| [line, "\n"]).collect();
        return FilteredList::Changed(ok_response(PLAIN_TEXT, text));
    }
    match allowed.into_iter().map(|(version, _)| version).max_by_key(|version| rank(version)) {
        None => FilteredList::Exhausted,
        Some(latest) if refused.iter().all(|(version, _)| rank(version) < rank(latest)) => {
            FilteredList::Unchanged
        }
        Some(latest) => {
            let info = json!({ "Version": latest }).to_string();
            FilteredList::Changed(ok_response("application/json", info))
        }
    }
}
