//! Which logins may read a version.
use crate::catalog::{Catalog, Scope};
use crate::names::{ItemId, RepositoryId, Text};
use crate::state::{ChangeId, Position};

/// Most revoked logins that a repository remembers. They are no readers either, so the oldest are not needed.
const MAX_REVOCATIONS: usize = 1024;

pub(super) fn admit(
    catalog: &mut Catalog,
    id: &ItemId,
    login: Text,
    as_of: &Position,
    change: ChangeId,
) {
    let Some(repository) = id.repository().filter(|_| catalog.item(id).is_some()) else { return };
    let revocations = &mut catalog.state.content.revocations;
    if let Some(revoked) = revocations.get_mut(repository) {
        if revoked.unknown_to(as_of).any(|other| *other == login) {
            return;
        }
        revoked.remove(|other| *other == login);
        if revoked.is_empty() {
            revocations.remove(repository);
        }
    }
    catalog.edit_item(id, Scope::Access, |item| item.add_reader(login, change));
}

pub(super) fn revoke(
    catalog: &mut Catalog,
    repository: RepositoryId,
    login: Text,
    change: ChangeId,
) {
    if !catalog.may_have_versions(&repository) {
        return;
    }
    remove_reader(catalog, repository.clone(), &login);
    let revoked = catalog.state.content.revocations.entry(repository).or_default();
    revoked.remove(|other| *other == login);
    revoked.add([login], change);
    revoked.keep_newest(MAX_REVOCATIONS);
}

/// After a merge, one side may have admitted a login that the other has revoked.
pub(super) fn remove_revoked_readers(catalog: &mut Catalog) {
    for (repository, revoked) in catalog.state.content.revocations.clone() {
        for login in revoked.values() {
            remove_reader(catalog, repository.clone(), login);
        }
    }
}

fn remove_reader(catalog: &mut Catalog, repository: RepositoryId, login: &Text) {
    let readable = catalog.indexes().items_by_reader.get(&(repository, login.clone()));
    for id in readable.cloned().collect::<Vec<_>>() {
        catalog.edit_item(&id, Scope::Access, |item| item.remove_reader(login));
    }
}
