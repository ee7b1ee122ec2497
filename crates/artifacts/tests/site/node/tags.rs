//! The rarer commands that bear on tags.
use std::error::Error;

use serde_json::json;
use straightway_artifacts::Requester;
use straightway_mirrors::record::LabelEdit;
use straightway_proxy::transfer::BundleOperator;

use super::routes::NODE_HOST;
use super::start::Node;
use crate::world::catalog::Version;

impl Node {
    /// `POST /api/choices`.
    pub(crate) async fn choose(&self, version: Version) {
        let operator = BundleOperator { host: NODE_HOST.to_owned(), ..BundleOperator::default() };
        let names = vec![version.name().parse().expect("a name")];
        self.artifacts
            .choices
            .mark_omitted_files(&operator, names, &Requester::default())
            .await
            .expect("a choice");
    }

    /// `tag` for an own package.
    pub(crate) async fn tag_package(
        &self,
        name: &str,
        tag: &str,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        self.artifacts.tagger.tag(&name.parse()?, tag, &Requester::default()).await?;
        Ok(())
    }

    /// `npm dist-tag rm`.
    pub(crate) async fn untag_package(
        &self,
        name: &str,
        tag: &str,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let route = self.proxy.routes.load().choose(NODE_HOST, "/npm/").ok().flatten().cloned();
        let routes = Vec::from_iter(route);
        let edit = LabelEdit::RemoveTag(tag.to_owned());
        self.artifacts.labels.edit(&routes, name, &edit, &Requester::default()).await?;
        Ok(())
    }

    /// An `rm` whose entry is too large for the history, which therefore forgets it at once.
    pub(crate) async fn remove_long_ago(&self, version: Version) {
        let requester = Requester { token: Some("x".repeat(4 << 20).into()), client: None };
        let name = version.name().parse().expect("a name");
        self.artifacts.remover.remove(&name, false, &requester).await.expect("a removal");
    }

    /// The last step of `warm --keep` for the default tag, which leads to `version`.
    pub(crate) async fn keep_by_tag(&self, version: Version) {
        let repository = version.repository;
        let files: Vec<_> = version
            .files()
            .iter()
            .map(|file| json!({ "path": repository.at_node(&file.path) }))
            .collect();
        let keep = json!({ "name": version.name(), "typed_name": repository.name(), "forever": true, "files": files });
        let request = serde_json::from_value(json!({ "host": NODE_HOST, "keeps": [keep] }))
            .expect("a request");
        self.artifacts.keep_maker.keep(request, None, &Requester::default()).await.expect("a keep");
    }
}
