//! Carries the files that are kept for a branch over to the keep of its next commit.
use std::collections::BTreeSet;

use crate::client::carry_over::warnings;
use crate::client::listing::TargetLister;
use crate::client::selection::FileSelection;

/// Returns those of the `offered` files of `commit` that are to be kept although `selection` leaves them out.
pub(super) fn carry_over(
    lister: &mut TargetLister<'_>,
    commit: &str,
    offered: &BTreeSet<&str>,
    selection: &FileSelection,
) -> BTreeSet<String> {
    let mut carried = BTreeSet::new();
    for choice in lister.kept_choices.iter().filter(|choice| choice.version != commit) {
        if choice.whole && selection.is_everything() {
            continue;
        }
        // The clients of a whole model ask for its new files too.
        let was_chosen =
            |file: &str| choice.files.contains(file) || choice.whole && !selection.excludes(file);
        let added =
            offered.iter().copied().filter(|file| was_chosen(file) && !selection.matches(file));
        let added: Vec<_> = added.map(str::to_owned).collect();
        let gone: Vec<_> =
            choice.files.iter().filter(|file| !offered.contains(file.as_str())).cloned().collect();
        lister.warnings.extend(warnings(&choice.version, &added, &gone));
        carried.extend(added);
    }
    carried
}
