//! Pages that are made from a stream and from records.
use straightway_mirrors::record::RecordKind::{Npm, PyPi};

use crate::made_pages::{HTML, JSON, adding, short_document, written};

#[test]
fn a_complete_or_malformed_page_is_not_replaced() {
    let document = short_document().to_string();
    assert_eq!(written(&document, &adding(Npm, "1.0.0", "")), None);
    assert_eq!(written(JSON, &adding(PyPi, "1", "+json")), None);
    assert_eq!(written(HTML, &adding(PyPi, "2", "")), None);
    for len in 0..document.len() {
        assert_eq!(written(&document[..len], &adding(Npm, "3.0.0", "")), None);
    }
}
