//! Records carry both forms of a page with all their fields.
use serde_json::{Value, json};

use crate::record::RecordKind;
use crate::tests::records::{WHEEL, page_with, parsed, record};
use crate::{Algorithm, Digest};

fn python_pages() -> (Value, String) {
    let sha256 = Digest::zero(Algorithm::Sha256).hex();
    let link = json!({
        "filename": WHEEL, "url": WHEEL, "hashes": { "sha256": sha256, "md5": "ab" }, "size": 3, "yanked": false, "requires-python": null,
        "provenance": "https://a.example/p", "new": [{ "a": 1 }],
    });
    let json = json!({
        "meta": { "api-version": "1.4" }, "name": "a", "project-status": { "status": "archived" }, "files": [link], "versions": ["1"],
    });
    let html = format!(
        "<meta name=\"pypi:project-status\" content=\"archived\">\n<a href=\"{WHEEL}#sha256={sha256}\" data-new=\"&lt;\" rel=\"b\">"
    );
    (json, html)
}

#[test]
fn both_forms_of_a_python_page_keep_all_fields() {
    let (json, html) = python_pages();
    let release = [record(
        RecordKind::PyPi,
        "1",
        WHEEL,
        &[("simple/a/", json.to_string()), ("simple/a/", html.clone())],
    )];
    assert_eq!(parsed(&page_with(&release, None, "+json")), json);
    let kept = [record(RecordKind::PyPi, "2", "a-2.zip", &[])];
    for written in [page_with(&release, None, ""), page_with(&kept, Some(&html), "")] {
        assert!(html.lines().all(|tag| written.contains(tag)), "{written}");
    }
    let mut completed = parsed(&page_with(&kept, Some(&json.to_string()), "+json"));
    assert_eq!(completed["files"].as_array_mut().unwrap().pop().unwrap()["filename"], "a-2.zip");
    assert_eq!(completed["versions"].as_array_mut().unwrap().pop().unwrap(), "2");
    assert_eq!(completed, json);
}

#[test]
fn one_form_of_a_python_page_gives_the_other() {
    let (json, html) = python_pages();
    let written = |page: String, accept| {
        page_with(&[record(RecordKind::PyPi, "1", WHEEL, &[("simple/a/", page)])], None, accept)
    };
    let from_json = written(json.to_string(), "");
    assert!(
        from_json.contains("content=\"archived\"") && from_json.contains("data-provenance="),
        "{from_json}"
    );
    let from_html = parsed(&written(html.clone(), "+json"));
    assert_eq!(
        [&from_html["project-status"]["status"], &from_html["files"][0]["new"]],
        ["archived", "<"]
    );
    let reduced = written(html.replace(" rel", " onclick=x data-dist-info-metadata=true rel"), "");
    assert!(!reduced.contains("onclick") && !reduced.contains("metadata"), "{reduced}");
}
