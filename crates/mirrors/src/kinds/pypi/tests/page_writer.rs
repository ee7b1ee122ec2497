//! Pages that are made from a stream and from records.
use serde_json::json;

use crate::record::PageEdits;
use crate::record::RecordKind::PyPi;
use crate::tests::made_pages::{HTML, JSON, adding, parsed, written};

#[test]
fn each_form_of_a_python_page_streams_into_each_other() {
    for source in [JSON, HTML] {
        for is_offline in [false, true] {
            let available_links = is_offline.then(|| ["/a-1.zip".into()].into());
            let edits = PageEdits { available_links, ..adding(PyPi, "3", "+json") };
            let page = parsed(source, &edits);
            let versions: &[&str] = if is_offline { &["1", "3"] } else { &["1", "2", "3"] };
            assert_eq!(page["versions"], json!(versions));
            assert_eq!(page["files"].as_array().unwrap().len(), versions.len());
            assert_eq!(page["files"][0]["core-metadata"].is_null(), is_offline);
            let html = written(source, &PageEdits { accept: "", ..edits }).unwrap();
            let (head, body) = html.split_once("<body>").unwrap();
            assert!(head.contains("archived"));
            assert_eq!(body.matches(".zip</a>").count(), versions.len());
            assert_ne!(body.contains("metadata"), is_offline);
        }
    }
}
