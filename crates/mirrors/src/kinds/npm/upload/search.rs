//! [`NpmSearch`]: the request of `npm search`.
use serde_json::{Value, json};

use super::labels::tag_list;
use crate::document::parse_bounded;
use crate::entry::fields_of;
use crate::kinds::npm::select::DEFAULT_TAG;
use crate::path::percent_decode;
use crate::preset::uploads::search::PackageSearch;
use crate::record::StoredRecord;

/// The registry's default and limit for the results on a page.
const DEFAULT_PAGE_LEN: usize = 20;
const MAX_PAGE_LEN: usize = 250;
/// Further words are ignored, because each is compared with each package.
const MAX_TERMS: usize = 32;

pub(super) struct NpmSearch {
    /// The searched words, in lower case.
    terms: Vec<String>,
    /// How many results come before the page.
    start: usize,
    page_len: usize,
    /// The parameters that do not choose the page.
    other_parameters: Vec<String>,
}

impl NpmSearch {
    pub(super) fn from_query(query: &str) -> Self {
        let mut search = Self {
            terms: Vec::new(),
            start: 0,
            page_len: DEFAULT_PAGE_LEN,
            other_parameters: Vec::new(),
        };
        for parameter in query.split('&') {
            match parameter.split_once('=') {
                Some(("from", start)) => search.start = start.parse().unwrap_or_default(),
                Some(("size", len)) => {
                    search.page_len = len.parse().unwrap_or(DEFAULT_PAGE_LEN).min(MAX_PAGE_LEN);
                }
                _ => search.other_parameters.push(parameter.to_owned()),
            }
            if let Some(text) = parameter.strip_prefix("text=") {
                let text = percent_decode(&text.replace('+', " ")).to_lowercase();
                search.terms = text.split_whitespace().take(MAX_TERMS).map(str::to_owned).collect();
            }
        }
        search
    }

    fn matches(&self, name: &str, description: &str, keywords: &[&str]) -> bool {
        let text = format!("{name} {description} {}", keywords.join(" ")).to_lowercase();
        let is_keyword = |word: &str| keywords.iter().any(|it| it.to_lowercase() == word);
        let matches_term = |term: &String| match term.split_once(':') {
            Some(("scope", scope)) => {
                text.starts_with(&format!("@{}/", scope.trim_start_matches('@')))
            }
            Some(("keywords", words)) => words.split(',').any(is_keyword),
            _ => text.contains(term),
        };
        !self.terms.is_empty() && self.terms.iter().all(matches_term)
    }
}

impl PackageSearch for NpmSearch {
    fn result_for(&self, versions: &[&StoredRecord]) -> Option<Value> {
        let latest = tag_list(versions)[DEFAULT_TAG].take();
        let StoredRecord { artifact, .. } =
            versions.iter().find(|record| latest == record.artifact.version)?;
        let entry = Value::from(fields_of(artifact.document.as_ref()));
        let description = entry["description"].as_str().unwrap_or_default();
        let keywords = entry["keywords"].as_array().into_iter().flatten();
        let keywords: Vec<_> = keywords.filter_map(Value::as_str).collect();
        // npm fails on a result without `maintainers`.
        let package = json!({
            "name": artifact.repository,
            "version": artifact.version,
            "description": description,
            "keywords": keywords,
            "date": artifact.time,
            "maintainers": [],
            "links": {},
        });
        self.matches(&artifact.repository, description, &keywords)
            .then(|| json!({ "package": package }))
    }

    fn query_for_rest(&self, own_count: usize) -> Option<String> {
        let rest_len = self.page_len.saturating_sub(own_count.saturating_sub(self.start));
        let start = self.start.saturating_sub(own_count);
        let others = self.other_parameters.join("&");
        (rest_len > 0).then(|| format!("{others}&size={rest_len}&from={start}"))
    }

    fn page(
        &self,
        own_results: Vec<Value>,
        answer: &[u8],
        is_own_name: &dyn Fn(&str) -> bool,
    ) -> Value {
        let mut answer: Value = parse_bounded(answer).unwrap_or_default();
        let total =
            answer["total"].as_u64().unwrap_or_default().saturating_add(own_results.len() as u64);
        let mut others = match answer.get_mut("objects").map(Value::take) {
            Some(Value::Array(results)) => results,
            _ => Vec::new(),
        };
        others.retain(|other| !other["package"]["name"].as_str().is_some_and(is_own_name));
        let results = own_results.into_iter().skip(self.start).chain(others).take(self.page_len);
        json!({ "objects": results.collect::<Value>(), "total": total })
    }
}
