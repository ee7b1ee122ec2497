//! `/api/catalogue/description?name=&route=&host=`: what the publisher of a version has written about it.
use std::time::Duration;

use serde::Serialize;
use straightway_artifacts::catalogue::DescribingFiles;
use straightway_mirrors::{Description, Readme};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::markdown;
use super::selection::VersionSelection;
use crate::admin::viewer::Viewer;
use crate::artifacts::lookup::no_match_error;
use crate::http::problem::Problem;

/// Limits how many versions' archives are in memory.
static PERMITS: Semaphore = Semaphore::const_new(2);
/// Covers the wait for a permit. The member that stores a file may be down.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The response to `/api/catalogue/description`.
#[derive(Debug, Default, Serialize)]
pub(in crate::admin) struct ShownDescription {
    summary: Option<String>,
    keywords: Vec<String>,
    dependencies: Vec<String>,
    /// A README in Markdown, as clean HTML.
    readme_html: Option<String>,
    /// A README in any other format.
    readme_text: Option<String>,
    /// Whether the README is only the beginning.
    readme_cut: bool,
    /// Whether all is omitted because the client may list the version, but not read it.
    needs_token: bool,
}

pub(in crate::admin) async fn answer(
    viewer: &Viewer,
    query: &str,
) -> Result<ShownDescription, Problem> {
    let selection = VersionSelection::parse(viewer, query)?;
    let Some(artifact) = selection.find(&viewer.contents()).await? else {
        if viewer.is_reader() || selection.find(&viewer.names()).await?.is_none() {
            return Err(no_match_error(&selection.name));
        }
        return Ok(ShownDescription { needs_token: true, ..ShownDescription::default() });
    };
    let Some(proxy) = viewer.node().proxy() else { return Ok(ShownDescription::default()) };
    let operator = selection.operator(viewer, &artifact);
    let describe = Box::pin(async {
        let permit = PERMITS.acquire().await;
        let files = DescribingFiles::read(proxy, &operator, &artifact).await;
        let parse = move || {
            // The thread goes on if the request is dropped.
            let _permit = permit;
            ShownDescription::from(files.into_description())
        };
        spawn_blocking(parse).await.ok()
    });
    let description = timeout(TIMEOUT, describe).await.ok().flatten();
    description.ok_or_else(|| Problem::busy("the description cannot be read now; try again"))
}

impl From<Description> for ShownDescription {
    fn from(Description { summary, keywords, dependencies, readme }: Description) -> Self {
        let shown = Self { summary, keywords, dependencies, ..Self::default() };
        let Some(Readme { text, is_markdown, is_cut }) = readme else { return shown };
        let readme_html = if is_markdown { markdown::to_clean_html(&text) } else { None };
        let readme_text = readme_html.is_none().then_some(text);
        Self { readme_html, readme_text, readme_cut: is_cut, ..shown }
    }
}
