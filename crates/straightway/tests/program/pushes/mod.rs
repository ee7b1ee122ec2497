//! Pushes of images to a single node. The site's simulator has their races and faults.
mod commands;
mod rights;
mod uploads;

use crate::origins::pushes::Pipeline;
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};

const IMAGE: &str = "acme/app";

/// A registry that has nothing.
fn registry() -> Origin {
    Origin::answering(|_| Reply::status(404))
}

fn route(registry: &Origin, more: &str) -> String {
    format!(
        "[[route]]\nmirror = 'docker'\norigin = '{}'\nown_names = ['acme/*']\n{more}",
        registry.url()
    )
}

fn pipeline(site: &Site) -> Pipeline {
    Pipeline::new(&[site.node.data], IMAGE, None)
}
