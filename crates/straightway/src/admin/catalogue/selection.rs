//! [`VersionSelection`]: the version that the query `name=&route=&host=` asks for.
use straightway_artifacts::search::Finder;
use straightway_artifacts::stored::Artifact;
use straightway_mirrors::ArtifactName;
use straightway_proxy::PublicUrl;
use straightway_proxy::transfer::BundleOperator;

use crate::admin::keeps::member_token;
use crate::admin::mirrors::url_for;
use crate::admin::query::{parameters, unknown_parameter};
use crate::admin::viewer::Viewer;
use crate::http::problem::Problem;
use crate::mirror_list::ListedMirror;

pub(super) struct VersionSelection {
    pub(super) name: ArtifactName,
    /// Empty for any mirror.
    route: String,
    node_url: Option<PublicUrl>,
}

impl VersionSelection {
    pub(super) fn parse(viewer: &Viewer, query: &str) -> Result<Self, Problem> {
        let mut raw_name = String::new();
        let mut route = String::new();
        let mut host = String::new();
        for parameter in parameters(query) {
            match parameter? {
                ("name", value) => raw_name = value,
                ("route", value) => route = value,
                ("host", value) => host = value,
                (name, _) => return Err(unknown_parameter(name, "name, route and host")),
            }
        }
        let node = viewer.node();
        let node_url = url_for(node, &host)?;
        let name = node.artifacts.finder.parse_required_name(&raw_name, false)?;
        Ok(Self { name, route, node_url })
    }

    pub(super) async fn find(&self, finder: &Finder) -> Result<Option<Artifact>, Problem> {
        let (artifacts, _) = finder.find(&self.name).await?;
        let is_at_route = |it: &Artifact| self.route.is_empty() || **it.route.name() == *self.route;
        Ok(artifacts.into_iter().rfind(is_at_route))
    }

    pub(super) fn mirror_of(&self, viewer: &Viewer, artifact: &Artifact) -> Option<ListedMirror> {
        let tokens = &viewer.node().tokens;
        ListedMirror::from_route(&artifact.route.settings, tokens, self.node_url.as_ref()?)
    }

    /// The host and the token with which the files of `artifact` are read from other members.
    pub(super) fn operator(&self, viewer: &Viewer, artifact: &Artifact) -> BundleOperator {
        let mirror = self.mirror_of(viewer, artifact);
        let authority = mirror.as_ref().and_then(|mirror| mirror.url.split('/').nth(2));
        BundleOperator {
            host: authority.unwrap_or_default().to_owned(),
            token: member_token(viewer.node(), viewer.headers()),
            ..BundleOperator::default()
        }
    }
}
